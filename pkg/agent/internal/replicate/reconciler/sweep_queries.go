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

// IsUpToDate reports whether a worker would find nothing to do for a ref. served is the digest that the
// registry lists for its tag, or empty if the tag is missing. If the result is true, the sweep need not queue
// the ref, which saves a request to the registry.
func (r *Reconciler) IsUpToDate(ref catalog.Ref, served string) (bool, error) {
	// A missing tag is left to a worker. So is a tag that is back although the catalog lists it as deleted here.
	if served == "" || r.Desired.StaysDeleted(ref) {
		return false, nil
	}
	if r.Refs.Pending(ref) != nil || r.HasOpenWork(ref) {
		return false, nil
	}

	facts, err := r.readLocalFacts(ref, queue.Swept)
	if err != nil {
		return false, err
	}
	if push := r.Refs.LastPush(ref); push.Digest != served && push.At.After(facts.state.At) {
		return false, nil // The registry has reported another push, which a delivery may have overwritten.
	}

	r.gather(facts, served)
	return r.needsNoAction(facts)
}

// needsNoAction reports whether the decision for the facts of a ref leaves nothing to do for a worker.
func (r *Reconciler) needsNoAction(facts *refFacts) (bool, error) {
	decision := reconcile.Decide(facts.Facts)
	// Only with the next step Act, or Watch in shadow mode, is decision.Action final. Any other step needs a
	// worker. So does a tag whose state is in doubt because the registry was wiped or restored.
	isFinal := decision.Next == reconcile.Act || decision.Next == reconcile.Watch
	if facts.Distrusted || facts.isUnconfirmed || !isFinal {
		return false, nil
	}

	// For a tag that does not belong to the catalog, a worker would only index the content, unless it must store
	// the tag as one from before the agent.
	if decision.Action == reconcile.Foreign && facts.wanted == nil && !r.isUnrecordedOld(facts) {
		return r.Content.IsIndexed(facts.ref.Repository, facts.observed)
	}

	// In shadow mode, nothing is stored for a tag that matches its record, so adopting it is no work.
	isAdoptedInShadow := decision.Action == reconcile.Adopt && facts.Shadow
	return decision.Action == reconcile.None || isAdoptedInShadow, nil
}

// HasOpenWork reports whether there is work for a ref even if its tag has not changed: a pending delivery, an
// announced change, a repair, content to deliver ahead of the tag, or a listed deletion.
func (r *Reconciler) HasOpenWork(ref catalog.Ref) bool {
	record, _ := r.Desired.Record(ref)
	_, isAnnounced := r.Announced.Get(queue.KeyOf(ref))

	switch r.Refs.Pending(ref).GetState() {
	case "", refs.Accepted, refs.Drifted:
		// The ref is synced, or its tag is left as it is on purpose.
	default:
		return true
	}

	hasOpenRepair := r.Refs.RepairNumber(ref) > 0
	if isAnnounced || hasOpenRepair {
		return true
	}
	// HasAhead is false while content that must arrive ahead of the tag, such as a staged image, is missing. In
	// shadow mode, no such content is delivered.
	if !r.Desired.Shadows(ref.Repository) && !r.Refs.HasAhead(record) {
		return true
	}
	// A listed deletion must still be published or withdrawn, unless the tag is meant to stay deleted here.
	return r.Desired.Catalog().Deletion(ref, r.Config.Site) != nil && !r.Desired.StaysDeleted(ref)
}

// NoteMissing makes a ref pending if its tag is missing because the registry was wiped or restored. Tags are
// put oldest first. With this call, all missing tags have their place in that order before the first of them
// is put.
func (r *Reconciler) NoteMissing(ref catalog.Ref) {
	const missing = "" // the digest that the registry serves for the tag
	facts, err := r.readLocalFacts(ref, queue.Swept)
	if err != nil || !r.History.Distrusted(ref, facts.state, missing) {
		return
	}

	r.gather(facts, missing)
	decision := reconcile.Decide(facts.Facts)
	// For a sweep, a delivery is decided with the step Requeue, which leaves it to a regular worker.
	if decision.Next == reconcile.Requeue && decision.Action == reconcile.Deliver {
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
