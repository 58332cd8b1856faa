package reconciler

import (
	"context"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/reconcile"
)

// This file has the methods that a sweep calls, so that it queues only the refs for which a worker has
// something to do.

// IsUpToDate reports whether a worker would find nothing to do for a ref whose tag has the digest served. The
// sweep then need not queue the ref, which saves a request to the registry.
func (r *Reconciler) IsUpToDate(ref catalog.Ref, served string) (bool, error) {
	if served == "" || r.Desired.Rests(ref) || r.Refs.Pending(ref) != nil || r.HasOpenWork(ref) {
		return false, nil
	}

	facts, err := r.readLocalFacts(ref, queue.Swept)
	if err != nil {
		return false, err
	}
	if push := r.Refs.LastPush(ref); push.Digest != served && push.At.After(facts.state.At) {
		return false, nil // a delivery may have overwritten it
	}

	r.gather(facts, served)
	switch d := reconcile.Decide(facts.Facts); {
	case facts.Distrusted, facts.isUnconfirmed, d.Next != reconcile.Act && d.Next != reconcile.Watch:
		return false, nil
	case d.Action == reconcile.Foreign && facts.wanted == nil && !r.isUnrecordedOld(facts):
		return r.Content.IsIndexed(ref.Repository, served)
	default: // in shadow mode nothing is stored of a tag that is as the catalog says
		return d.Action == reconcile.None || d.Action == reconcile.Adopt && facts.Shadow, nil
	}
}

// HasOpenWork reports whether there is work for a ref even if its tag has not changed: a pending delivery, an
// announced change, a repair, content to deliver ahead of the tag, or a listed deletion.
func (r *Reconciler) HasOpenWork(ref catalog.Ref) bool {
	record, _ := r.Desired.Record(ref)
	_, isAnnounced := r.Announced.Get(queue.KeyOf(ref))

	switch r.Refs.Pending(ref).GetState() {
	case "", refs.Accepted, refs.Drifted: // the tag is left as it is
	default:
		return true
	}
	return isAnnounced || r.Refs.RepairNumber(ref) > 0 || !r.Desired.Shadows(ref.Repository) && !r.Refs.HasAhead(record) ||
		r.Desired.Catalog().Deletion(ref, r.Config.Site) != nil && !r.Desired.Rests(ref)
}

// NoteMissing makes a ref pending if its tag is missing because the registry was wiped or restored. Tags are
// put oldest first. With this call, all missing tags have their place in that order before the first of them
// is put.
func (r *Reconciler) NoteMissing(ref catalog.Ref) {
	facts, err := r.readLocalFacts(ref, queue.Swept)
	if err != nil || !r.History.Distrusted(ref, facts.state, "") {
		return
	}

	r.gather(facts, "")
	if d := reconcile.Decide(facts.Facts); d.Next == reconcile.Requeue && d.Action == reconcile.Deliver {
		r.Refs.WantAgain(ref, facts.wanted.GetRevision())
	}
}

// Index notes in the store which blobs and manifests the image of a ref has in the registry. A later delivery
// can then mount them instead of fetching them. An image that can't be read is skipped.
func (r *Reconciler) Index(ctx context.Context, ref catalog.Ref) {
	digest, err := r.Registry.Observe(ctx, ref)
	if err != nil || digest == "" {
		return
	}

	if _, _, err := r.Content.ReadClosure(ctx, ref.Repository, digest); err != nil {
		r.Logger.Info("content was not indexed", "ref", ref.String(), "error", err)
		return
	}
	r.Logger.Debug("content was indexed", "ref", ref.String(), "digest", digest)
}
