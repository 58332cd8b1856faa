package sweep

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"

	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/history"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry"
)

// A registry can have holds that its agent does not know: Harbor's replication copies them from other registries, and a
// restored backup brings back old ones. A sweep notes them, and a later one removes those that are not needed. So the
// catalog is newer than the hold when it is asked, also if another agent has just put it.

// unknownHoldKeys is the prefix of the keys in the store for such holds. What follows is as for those of its own holds.
const unknownHoldKeys = "hold-unknown/"

// noteHold notes a hold in the registry, unless this agent knows it or another one may need it.
func (s *Sweeper) noteHold(ctx context.Context, ref catalog.Ref, shown string) error {
	if local.IsDateTag(ref.Tag) {
		return s.releaseDate(ctx, ref)
	}
	if s.Config.Registry.Shared != "" || !s.inCatalog(ref.Repository) {
		return nil
	}
	if s.holds == nil {
		own, err := s.Registry.HoldsInRepositories()
		if err != nil {
			return err
		}
		noted, err := s.Store.Values(unknownHoldKeys)
		if err != nil {
			return err
		}
		s.holds = s.holdsHere(maps.Keys(own))
		maps.Copy(s.holds, s.holdsHere(maps.Keys(noted)))
	}
	if s.holds[s.Names.Rules.Name(ref.Repository)+":"+ref.Tag] {
		return nil
	}
	if shown == "" {
		if err := s.pace.Wait(ctx, 1); err != nil {
			return err
		}
		var err error
		if shown, err = s.Registry.Observe(ctx, ref); err != nil {
			return err
		}
	}
	if shown == "" || local.HoldTag(shown) != ref.Tag {
		return nil // it is gone, or holds nothing
	}
	return s.Store.PutValue(unknownHoldKeys+ref.Repository+"@"+shown, []byte{1})
}

// inCatalog reports whether the catalog has a record of a repository. If not, another group may deliver it here.
func (s *Sweeper) inCatalog(repo string) bool {
	for range s.Desired.Catalog().Refs(repo) {
		return true
	}
	return false
}

// holdsHere returns the tags of holds, given their keys in the store. Two repositories can have had the same name in the
// registry, one after the other.
func (s *Sweeper) holdsHere(keys iter.Seq[string]) map[string]bool {
	tags := map[string]bool{}
	for key := range keys {
		if repo, digest, ok := strings.Cut(key, "@"); ok {
			tags[s.Names.Rules.Name(repo)+":"+local.HoldTag(digest)] = true
		}
	}
	return tags
}

// releaseUnknownHolds removes the noted holds that are not needed. In shadow mode they belong to Harbor.
func (s *Sweeper) releaseUnknownHolds(ctx context.Context) error {
	noted, err := s.Store.Values(unknownHoldKeys)
	if err != nil || len(noted) == 0 || !s.sync(ctx) || !s.hasNewestCatalog() {
		return err
	}
	if alone, err := s.aloneHere(ctx); !alone || err != nil {
		return err
	}
	known, err := s.Registry.HoldsInRepositories()
	if err != nil {
		return err
	}
	own, snap := s.holdsHere(maps.Keys(known)), s.Desired.Catalog()
	var errs []error
	lost := lostConflicts(snap)
	for _, key := range slices.Sorted(maps.Keys(noted)) {
		repo, digest, _ := strings.Cut(key, "@")
		if s.Desired.Shadows(repo) {
			continue
		}
		if tag := local.HoldTag(digest); !own[s.Names.Rules.Name(repo)+":"+tag] { // else ReleaseHolds removes it
			needed, err := s.needsHold(snap, repo, digest)
			moved := s.Registry.PlaceOf(repo, digest) != repo
			needed = !moved && (needed || lost[key])
			if err == nil && !needed {
				err = s.Registry.DeleteTag(ctx, s.Names.Tenant(repo), tag)
			}
			switch {
			case needed, errors.Is(err, registry.ErrUnsupported), errors.Is(err, registry.ErrImmutable):
				continue
			case err != nil && !errors.Is(err, registry.ErrNotFound):
				errs = append(errs, fmt.Errorf("release a hold: %w", err))
				continue
			}
		}
		errs = append(errs, s.Store.PutValue(unknownHoldKeys+key, nil))
	}
	return errors.Join(errs...)
}

// lostConflicts returns "repository@digest" of the content that lost a conflict, at whatever site, that is not resolved.
func lostConflicts(snap *catalog.Snapshot) map[string]bool {
	lost := map[string]bool{}
	for c := range snap.AllConflicts() {
		lost[c.GetRepository()+"@"+c.GetTarget().GetDigest()] = true
	}
	return lost
}

// aloneHere reports whether no other fabric uses the registry. Below headquarters, two would overwrite each other's tags.
// At headquarters both can publish from it, and then each has a marker there.
func (s *Sweeper) aloneHere(ctx context.Context) (bool, error) {
	if !s.Config.Headquarters() {
		return true, nil
	}
	members := map[string]bool{}
	for _, m := range s.Desired.Catalog().Members() {
		members[history.MarkerTag(m.GetSite())] = true
	}
	own := false
	for tag, err := range s.Registry.Tags(ctx, registry.MarkerRepository) {
		if errors.Is(err, registry.ErrNotFound) {
			break
		}
		if err != nil || !members[tag] {
			return false, err
		}
		own = own || tag == history.MarkerTag(s.Config.Site)
	}
	return own, nil // without a marker of its own, others may have none, too
}

// hasNewestCatalog reports whether this site has all that headquarters has published, as far as its group knows.
func (s *Sweeper) hasNewestCatalog() bool {
	snap, roster := s.Desired.Catalog(), s.Node.Roster()
	return desired.IsComplete(snap) && roster.CutOff == nil && snap.Position().GetRevision() >= roster.Head
}
