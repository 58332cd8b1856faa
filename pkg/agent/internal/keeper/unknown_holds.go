package keeper

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"

	"github.com/fanout-io/fanout/pkg/agent/internal/history"
	"github.com/fanout-io/fanout/pkg/agent/internal/local"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry"
)

// A registry can have holds that its agent does not know: Harbor's replication copies them from other registries, and a
// restored backup brings back old ones. A sweep notes them, and a later one removes those that are not needed. So the
// catalog is newer than the hold when it is asked, also if another agent has just put it.

// unknownHoldKeys is the prefix of the keys in the store for such holds. What follows is as for local.HoldKeys.
const unknownHoldKeys = "hold-unknown/"

// noteHold notes a hold in the registry, unless this agent knows it or another one may need it.
func (s *sweeper) noteHold(ctx context.Context, ref catalog.Ref, shown string) error {
	k := s.keeper
	if k.Config.Registry.Shared != "" || !k.inCatalog(ref.Repository) {
		return nil
	}
	if s.holds == nil {
		own, err := k.Store.Values(local.HoldKeys)
		if err != nil {
			return err
		}
		noted, err := k.Store.Values(unknownHoldKeys)
		if err != nil {
			return err
		}
		s.holds = k.holdsHere(own)
		maps.Copy(s.holds, k.holdsHere(noted))
	}
	if s.holds[k.Names.Rules.Name(ref.Repository)+":"+ref.Tag] {
		return nil
	}
	if shown == "" {
		if err := s.pace.Wait(ctx, 1); err != nil {
			return err
		}
		var err error
		if shown, err = k.Observe(ctx, ref); err != nil {
			return err
		}
	}
	if shown == "" || local.HoldTag(shown) != ref.Tag {
		return nil // it is gone, or holds nothing
	}
	return k.Store.PutValue(unknownHoldKeys+ref.Repository+"@"+shown, []byte{1})
}

// inCatalog reports whether the catalog has a record of a repository. If not, another group may deliver it here.
func (k *Keeper) inCatalog(repo string) bool {
	for range k.Node.Catalog().Repository(repo) {
		return true
	}
	return false
}

// holdsHere returns the tags of holds, given their keys in the store. Two repositories can have had the same name in the
// registry, one after the other.
func (k *Keeper) holdsHere(keys map[string][]byte) map[string]bool {
	tags := make(map[string]bool, len(keys))
	for key := range keys {
		if repo, digest, ok := strings.Cut(key, "@"); ok {
			tags[k.Names.Rules.Name(repo)+":"+local.HoldTag(digest)] = true
		}
	}
	return tags
}

// releaseUnknownHolds removes the noted holds that are not needed. In shadow mode they belong to Harbor.
func (k *Keeper) releaseUnknownHolds(ctx context.Context) error {
	noted, err := k.Store.Values(unknownHoldKeys)
	if err != nil || len(noted) == 0 || !k.sync(ctx) || !k.hasNewestCatalog() {
		return err
	}
	if alone, err := k.aloneHere(ctx); !alone || err != nil {
		return err
	}
	known, err := k.Store.Values(local.HoldKeys)
	if err != nil {
		return err
	}
	own, snap := k.holdsHere(known), k.Node.Catalog()
	var errs []error
	for key := range noted {
		repo, digest, _ := strings.Cut(key, "@")
		if k.Shadows(repo) {
			continue
		}
		if tag := local.HoldTag(digest); !own[k.Names.Rules.Name(repo)+":"+tag] { // else ReleaseHolds removes it
			needed, err := k.needsHold(snap, repo, digest)
			needed = needed || lostConflict(snap, repo, digest)
			if err == nil && !needed {
				err = k.Registry.DeleteTag(ctx, k.Tenant(repo), tag)
			}
			switch {
			case needed, errors.Is(err, registry.ErrUnsupported), errors.Is(err, registry.ErrImmutable):
				continue
			case err != nil && !errors.Is(err, registry.ErrNotFound):
				errs = append(errs, fmt.Errorf("release a hold: %w", err))
				continue
			}
		}
		errs = append(errs, k.Store.PutValue(unknownHoldKeys+key, nil))
	}
	return errors.Join(errs...)
}

// lostConflict reports whether content lost a conflict, at whatever site, that is not resolved.
func lostConflict(snap *catalog.Snapshot, repo, digest string) bool {
	for c := range snap.AllConflicts() {
		if c.GetRepository() == repo && c.GetTarget().GetDigest() == digest {
			return true
		}
	}
	return false
}

// aloneHere reports whether no other fabric uses the registry. Below headquarters, two would overwrite each other's tags.
// At headquarters both can publish from it, and then each has a marker there.
func (k *Keeper) aloneHere(ctx context.Context) (bool, error) {
	if !k.Config.Headquarters() {
		return true, nil
	}
	members := map[string]bool{}
	for _, m := range k.Node.Catalog().Members() {
		members[history.MarkerTag(m.GetSite())] = true
	}
	own := false
	for tag, err := range k.Registry.Tags(ctx, local.MarkerRepository) {
		if errors.Is(err, registry.ErrNotFound) {
			break
		}
		if err != nil || !members[tag] {
			return false, err
		}
		own = own || tag == history.MarkerTag(k.Config.Site)
	}
	return own, nil // without a marker of its own, others may have none, too
}

// hasNewestCatalog reports whether this site has all that headquarters has published, as far as its group knows.
func (k *Keeper) hasNewestCatalog() bool {
	snap, roster := k.Node.Catalog(), k.Node.Roster()
	return isComplete(snap) && roster.CutOff == nil && snap.Position().GetRevision() >= roster.Head
}
