package keeper

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/local"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry"
)

// ReleaseHolds removes the holds that are no longer needed, and puts those of lost conflicts that are
// missing. What fails is tried again at the next sweep.
func (k *Keeper) ReleaseHolds(ctx context.Context) error {
	held, err := k.Store.Values(local.HoldKeys)
	if err != nil {
		return err
	}
	snap := k.Node.Catalog()
	if !isComplete(snap) {
		return nil // it is not known what is needed
	}
	var errs []error
	var immutable []string
	for c := range snap.AllConflicts() {
		if _, ok := held[c.GetRepository()+"@"+c.GetTarget().GetDigest()]; !ok && c.GetSite() == k.Config.Site && !k.Shadows(c.GetRepository()) {
			errs = append(errs, k.Hold(ctx, c.GetRepository(), c.GetTarget().GetDigest()))
		}
	}
	unneeded := func(key string) bool {
		repo, digest, ok := strings.Cut(key, "@")
		if !ok {
			return false
		}
		needed, err := k.needsHold(snap, repo, digest)
		errs = append(errs, err)
		return !needed && err == nil
	}
	keys := slices.DeleteFunc(slices.Collect(maps.Keys(held)), func(key string) bool { return !unneeded(key) })
	if len(keys) > 0 && !k.sync(ctx) {
		return errors.Join(errs...)
	}
	snap = k.Node.Catalog()
	for _, key := range keys {
		if !unneeded(key) {
			continue
		}
		repo, digest, _ := strings.Cut(key, "@")
		// Also in shadow mode: what Harbor has again, it would copy to other registries.
		err = k.Registry.DeleteTag(registry.ForCleanup(ctx), k.Tenant(repo), local.HoldTag(digest))
		switch {
		case err == nil, errors.Is(err, registry.ErrNotFound):
			k.forgetAhead(snap, repo, digest)
			err = k.Store.PutValue(local.HoldKeys+key, nil)
		case errors.Is(err, registry.ErrUnsupported):
			continue // the tag stays for good in such a registry, and does no harm
		case errors.Is(err, registry.ErrImmutable):
			immutable = append(immutable, key)
			continue // until the rule is changed
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("release a hold: %w", err))
		}
	}
	return errors.Join(append(errs, k.reportImmutable(held, immutable))...)
}

// sync waits until this site's catalog has everything that was committed before: what a hold is for may be newer than the catalog
// of a member that is not the root. It returns false if the root does not answer.
func (k *Keeper) sync(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, syncTimeout)
	defer cancel()
	return k.Node.Sync(ctx) == nil
}

const syncTimeout = 10 * time.Second

// immutableHold is the value in the store of a hold that a rule of the registry keeps from being released.
const immutableHold = "immutable"

// reportImmutable reports holds that a rule for immutable tags keeps from being released, once for each
// project.
func (k *Keeper) reportImmutable(held map[string][]byte, kept []string) error {
	reported := map[string]bool{}
	for key, v := range held {
		if string(v) == immutableHold {
			reported[k.ProjectHere(key)] = true
		}
	}
	for _, key := range kept {
		if string(held[key]) == immutableHold {
			continue
		}
		if project := k.ProjectHere(key); !reported[project] {
			reported[project] = true
			k.Events.Warning("HoldsKept", "", fmt.Sprintf("a rule in %s makes the tags %s* of %s immutable, "+
				"so that the content of deleted images stays: let the rule exclude these tags",
				k.Address, registry.HoldPrefix, project))
			k.Logger.Warn("a rule for immutable tags keeps fanout-hold.* tags that are no longer needed", "repository", project)
		}
		if err := k.Store.PutValue(local.HoldKeys+key, []byte(immutableHold)); err != nil {
			return err
		}
	}
	return nil
}

// forgetAhead forgets that content is here ahead of its tag. After a shadow mode it may be needed again.
func (k *Keeper) forgetAhead(snap *catalog.Snapshot, repo, digest string) {
	for rec := range snap.Repository(repo) {
		if hasContent(rec, digest) {
			k.Ahead.Forget(catalog.RefOf(rec))
		}
	}
}

// needsHold reports whether content must be held here: its deletion can still be undone, a group shows it or
// may show it later, a freeze delays its tag or may have it go back, or it lost a conflict that is not resolved.
// In shadow mode, no tag of a site below headquarters moves, and others can fetch the content elsewhere.
func (k *Keeper) needsHold(snap *catalog.Snapshot, repo, digest string) (bool, error) {
	moves := k.Config.Headquarters() || !k.Shadows(repo)
	for rec := range snap.Repository(repo) {
		ref := catalog.RefOf(rec)
		if rec.GetTarget().GetDigest() == digest && catalog.Tombstone(rec) && time.Now().Before(local.UndoUntil(rec)) {
			return true, nil
		}
		if moves && hasContent(rec, digest) && k.Kept.Has(snap, ref) {
			st, _, err := k.Store.RefState(ref.String())
			if err != nil {
				return false, err
			}
			if len(rec.GetReleases()) > 0 || st.Base != digest {
				return true, nil
			}
		}
		if f, _ := k.Frozen(rec); moves && f != nil && slices.Contains(rec.GetHistory(), digest) && k.Kept.Has(snap, ref) {
			return true, nil
		}
		for c := range snap.Conflicts(ref) {
			if c.GetTarget().GetDigest() == digest && c.GetSite() == k.Config.Site {
				return true, nil
			}
		}
	}
	return false, nil
}

// hasContent reports whether a digest is a target of a record, for any group.
func hasContent(rec *catalogv1.Record, digest string) bool {
	return slices.ContainsFunc(catalog.Content(rec), func(t catalog.Target) bool { return t.Descriptor.GetDigest() == digest })
}
