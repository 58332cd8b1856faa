package reconciler

import (
	"context"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/reconcile"
)

// What a sweep asks, so that it queues only refs with something to do.

// Agrees reports whether a worker would find nothing to do for a ref whose tag shows a digest, so that the
// registry need not be asked for it.
func (k *Reconciler) Agrees(ref catalog.Ref, served string) (bool, error) {
	if served == "" || k.Desired.Rests(ref) || k.Refs.Pending(ref) != nil || k.Waits(ref) {
		return false, nil
	}
	f, err := k.recall(ref, queue.Swept)
	if err != nil {
		return false, err
	}
	if push := k.Refs.LastPush(ref); push.Digest != served && push.At.After(f.state.At) {
		return false, nil // a delivery may have overwritten it
	}
	k.gather(f, served)
	switch d := reconcile.Decide(f.Facts); {
	case f.Distrusted, f.unconfirmed, d.Next != reconcile.Act && d.Next != reconcile.Watch:
		return false, nil
	case d.Action == reconcile.Foreign && f.wanted == nil && !k.isNewOld(f):
		return k.Content.IsIndexed(ref.Repository, served)
	default: // in shadow mode nothing is stored of a tag that is as the catalog says
		return d.Action == reconcile.None || d.Action == reconcile.Adopt && f.Shadow, nil
	}
}

// Waits reports whether something is to be done for a ref although its tag has not changed. In shadow mode no content is
// brought ahead of a tag.
func (k *Reconciler) Waits(ref catalog.Ref) bool {
	record, _ := k.Desired.Record(ref)
	_, announced := k.Announced.Get(queue.KeyOf(ref))
	switch k.Refs.Pending(ref).GetState() {
	case "", refs.Accepted, refs.Drifted: // the tag is left as it is
	default:
		return true
	}
	return announced || k.Refs.RepairNumber(ref) > 0 || !k.Desired.Shadows(ref.Repository) && !k.Refs.HasAhead(record) ||
		k.Desired.Catalog().Deletion(ref, k.Config.Site) != nil && !k.Desired.Rests(ref)
}

// NoteMissing makes a ref pending that a wiped or restored registry does not list. So all such tags are in the order before
// the first one is put.
func (k *Reconciler) NoteMissing(ref catalog.Ref) {
	f, err := k.recall(ref, queue.Swept)
	if err != nil || !k.History.Distrusted(ref, f.state, "") {
		return
	}
	k.gather(f, "")
	if d := reconcile.Decide(f.Facts); d.Next == reconcile.Requeue && d.Action == reconcile.Deliver {
		k.Refs.WantAgain(ref, f.wanted.GetRevision())
	}
}

// Index notes where in the registry the content under a ref is, so that it can be mounted instead of sent.
// What can't be read is left out.
func (k *Reconciler) Index(ctx context.Context, ref catalog.Ref) {
	digest, err := k.Registry.Observe(ctx, ref)
	if err != nil || digest == "" {
		return
	}
	if _, _, err := k.Content.ReadClosure(ctx, ref.Repository, digest); err != nil {
		k.Logger.Info("content was not indexed", "ref", ref.String(), "error", err)
		return
	}
	k.Logger.Debug("content was indexed", "ref", ref.String(), "digest", digest)
}
