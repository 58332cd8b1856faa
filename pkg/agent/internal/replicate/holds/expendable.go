package holds

import (
	"context"
	"errors"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// A hold is an extra tag that protects an image from garbage collection. To release it is to remove that tag.
//
// This file releases holds early when a site is short of disk space. Such a site does not wait for a sweep to
// release the holds that are no longer needed. Below headquarters, it can also release the holds that only
// serve to undo a deletion: headquarters keeps its own, and an undo fetches the image from there.

// isExpendable reports whether a hold can be released. If includeUndo is set, that includes a hold below
// headquarters that only serves to undo a deletion. It returns false if the image's stage (the reason for
// which it is needed) can't be determined, or the catalog is incomplete.
func (r *Reconciler) isExpendable(h hold, includeUndo bool) bool {
	snap := r.Desired.Catalog()
	stage, err := r.Refs.StageOfHold(snap, h.repo, h.digest, h.private)
	if err != nil || !desired.IsComplete(snap) {
		return false
	}

	if stage.IsUndoable() {
		return includeUndo && !r.Config.Headquarters()
	}
	return !stage.NeedsHold()
}

// listExpendable returns the recorded holds for which isExpendable is true, with their states.
func (r *Reconciler) listExpendable(includeUndo bool) (map[hold]local.HoldState, error) {
	found := map[hold]local.HoldState{}
	for _, private := range []bool{false, true} {
		stored, err := r.Registry.Holds(private)
		if err != nil {
			return nil, err
		}
		for key, state := range stored {
			if h := parseHold(key, private); r.isExpendable(h, includeUndo) {
				found[h] = state
			}
		}
	}
	return found, nil
}

// Expendable returns the tags of the holds that can be released to free space, including those that only serve
// to undo a deletion. The refs have the repository names that the registry uses. It implements space.Holds.
func (r *Reconciler) Expendable() (map[catalog.Ref]bool, error) {
	found, err := r.listExpendable(true /* includeUndo */)
	tags := map[catalog.Ref]bool{}
	for h := range found {
		tags[catalog.Ref{Repository: r.Registry.Store.Name(h.location()), Tag: h.tag()}] = true
	}
	return tags, err
}

// ReleaseExpendable releases the holds that are no longer needed. If includeUndo is set, it also releases
// those that only serve to undo a deletion. It releases nothing if the catalog can't be brought up to date
// first. It implements space.Holds.
func (r *Reconciler) ReleaseExpendable(ctx context.Context, includeUndo bool) error {
	if err := r.runLock.Lock(ctx); err != nil {
		return err
	}
	defer r.runLock.Unlock()

	found, err := r.listExpendable(includeUndo)
	if err != nil {
		return err
	}
	if len(found) == 0 || !r.syncCatalog(ctx) {
		return nil
	}

	// The holds are released in a pass of their own, as Reconcile would release them.
	p := &pass{Reconciler: r, releaser: r.Registry.Releaser()}
	var errs error
	for h, state := range found {
		// Without the manifest, it is not known whether a cluster runs one of the image's platforms.
		if r.ensureManifestCached(ctx, h) != nil {
			continue
		}
		// Check again, because the catalog may be newer now.
		if r.isExpendable(h, includeUndo) {
			errs = errors.Join(errs, p.release(ctx, h, state))
		}
	}
	return errs
}
