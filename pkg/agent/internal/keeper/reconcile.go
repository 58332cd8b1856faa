package keeper

import (
	"context"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/work"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/reconcile"
	"github.com/fanout-io/fanout/pkg/store"
)

// facts are what is known of a ref when it is reconciled.
type facts struct {
	ref catalog.Ref
	key work.Key
	why work.Cause // why the ref is reconciled

	raw   *catalogv1.Record // as it is in the catalog; nil: it is not there
	rec   *catalogv1.Record // as this site's group should show it
	state store.RefState    // what this site last did with the ref
	known bool              // the store has a state
	ours  string            // the digest that the registry shows; empty: the tag is not there
	since time.Time         // the registry was asked after this time

	merge reconcile.Input // all of this, and more, for the three-way merge
}

// reconcileTag compares a tag in the catalog, in the registry and in this site's store, and does what follows
// from the difference. For a sweep it only finds out whether there is work: only few workers do its share.
func (k *Keeper) reconcileTag(ctx context.Context, ref catalog.Ref, why work.Cause) error {
	f, err := k.gather(ctx, ref, why)
	if f == nil || err != nil {
		return err
	}
	if k.Shadows(ref.Repository) {
		return k.reconcileShadow(ctx, f)
	}
	d, err := k.decide(ctx, f)
	if err != nil || d.postponed {
		return err
	}
	if d.freeze != nil {
		if back, err := k.Deliverer.GoBack(ctx, ref, f.raw); back || err != nil {
			return err
		}
		return k.Deliverer.KeepFrozen(ctx, ref, f.raw, f.rec, f.ours, d.freeze, d.frozenUntil)
	}
	return k.carryOut(ctx, f, d.Verdict)
}

// gather collects what is known of a ref. It returns nil if no decision is needed.
func (k *Keeper) gather(ctx context.Context, ref catalog.Ref, why work.Cause) (*facts, error) {
	f := &facts{ref: ref, key: work.KeyOf(ref), why: why}
	f.raw, f.rec = k.Record(ref)
	f.since = time.Now()
	var err error
	if f.state, f.known, err = k.Store.RefState(ref.String()); err != nil {
		return nil, err
	}
	f.ours, err = k.Observe(ctx, ref)
	if closed(err) {
		return nil, k.skipClosed(ref, f.rec, err)
	}
	if err != nil {
		k.Publisher.NoteUnread(ref, f.rec, f.state, err)
		return nil, err
	}
	k.Publisher.Announced.NoteShown(f.key, f.ours, f.since)
	if f.ours != "" && k.Node.Catalog().Deletion(ref, k.Config.Site) != nil {
		if err := k.withdrawDeletion(ctx, ref); err != nil {
			return nil, err
		}
	}
	done, err := k.Publisher.PublishOverwritten(ctx, ref, f.rec, f.state, f.ours)
	if err != nil {
		k.Publisher.NoteUnread(ref, f.rec, f.state, err)
	}
	if done || err != nil {
		return nil, err
	}
	k.compare(f)
	return f, nil
}

// compare completes the facts with what this site knows of the ref.
func (k *Keeper) compare(f *facts) {
	f.merge = k.History.MergeInput(f.ref, f.rec, f.state, f.ours)
	f.merge.Distrusted = k.distrusted(f)
	f.merge.Unkept = f.rec != nil && !f.rec.GetDeleted() && !k.Kept.Has(k.Node.Catalog(), f.ref)
}

// distrusted reports whether the registry's content says nothing about the ref, since it was wiped or
// restored.
func (k *Keeper) distrusted(f *facts) bool {
	return k.History.Distrusted(f.ref, f.state, f.known, f.ours)
}
