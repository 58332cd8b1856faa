package reconciler

import (
	"context"
	"time"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/reconcile"
)

// In shadow mode, something else fills the registry, such as Harbor's replication. The agent changes nothing there, and
// only compares and reports.
//
// In refFacts, wanted is the record as it applies to this group, or nil. observed is the digest that the registry
// serves, or empty if the tag is missing.

// reportInShadow reports what the agent would do with a tag if its repository were not in shadow mode.
func (r *Reconciler) reportInShadow(ctx context.Context, facts *refFacts, decision reconcile.Decision) error {
	// Forget means that the stored state is no longer valid. But keep the state of an old tag, which the registry
	// had before the agent: its stored digest is needed to notice a push.
	if decision.Forget && facts.state.Known && !facts.state.IsOld() {
		if err := r.Refs.Forget(facts.ref); err != nil {
			return err
		}
	}

	switch decision.Action {
	case reconcile.None, reconcile.Adopt:
		return r.leaveEqualInShadow(ctx, facts)
	case reconcile.Foreign:
		return r.leaveForeign(ctx, facts)
	}

	wouldDo, why := describeShadowAction(facts, decision)
	r.leaveDifferent(facts, refs.Accepted, wouldDo+": "+decision.Reason, why)
	r.recheckSoon(facts)
	return nil
}

// describeShadowAction returns what the agent would do with a tag that differs from its record, and the cause
// that the site reports for the ref.
func describeShadowAction(facts *refFacts, decision reconcile.Decision) (wouldDo string, why *treev1.Trouble) {
	switch decision.Action {
	case reconcile.Remove, reconcile.Trim:
		const noImage = "" // as a digest, it stands for the removal of the tag
		remove := causes.ShadowAction(noImage)
		return remove.GetText(), causes.Shadow(remove, decision.Reason)
	case reconcile.Report, reconcile.Accept:
		leave := sentence.New("would-leave", "would leave the tag as it is")
		summary := sentence.New("stays-after-shadow", "it stays as it is, also after the shadow mode: %s",
			sentence.Quote(decision.Reason))
		return leave.GetText(), causes.New(cause.Accepted, summary, nil /* fix */)
	}

	deliver := causes.ShadowAction(catalog.TagDigest(facts.wanted))
	return deliver.GetText(), causes.Shadow(deliver, decision.Reason)
}

// leaveEqualInShadow handles a tag that matches its record in shadow mode. Nothing is stored, since others
// change the registry. When the shadow mode ends, the tag is compared as if this site saw it for the first
// time.
func (r *Reconciler) leaveEqualInShadow(ctx context.Context, facts *refFacts) error {
	if facts.wanted == nil {
		return nil
	}

	// Remember that the tag was seen with the record's image. From then on, any other image under the tag
	// counts as a later push, even without a notification.
	matchesRecord := facts.observed == catalog.TagDigest(facts.wanted)
	if matchesRecord {
		r.Refs.MarkServed(facts.wanted)
	}

	// Headquarters publishes new referrers, such as signatures, also in shadow mode. It does not look for them if
	// only a sweep has queued the ref.
	servesImage := matchesRecord && facts.observed != ""
	if r.Config.Headquarters() && !facts.Swept && servesImage {
		if changed, _, err := r.Publisher.PublishReferrers(ctx, facts.ref, facts.wanted); changed || err != nil {
			return err
		}
	}

	r.Refs.Dismiss(facts.ref, facts.wanted.GetRevision())
	return nil
}

// recheckSoon queues a ref again after a wait, because its tag differs from a new record. Harbor's replication
// delivers the image later than the record arrives, and no notification reports its end. Each wait equals the
// age of the record, so the waits double. A record older than maxAge is left to the sweeps.
func (r *Reconciler) recheckSoon(facts *refFacts) {
	const (
		minWait = time.Second
		maxAge  = 5 * time.Minute
	)
	age := r.Env.Since(facts.wanted.GetPublishedAt().AsTime()).Abs()
	if age < maxAge {
		r.Queue.Later(facts.key, max(age, minWait))
	}
}
