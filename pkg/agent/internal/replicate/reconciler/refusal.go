package reconciler

import (
	"context"
	"errors"
	"time"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// checkServed notes whether the registry serves the image of a tag that shows its record. refusal is its answer for the
// tag itself. The platforms cost a request each, so a sweep asks for them only together with the referrers.
func (r *Reconciler) checkServed(ctx context.Context, facts *refFacts, refusal error) error {
	if facts.observed == "" || facts.observed != catalog.TagDigest(facts.wanted) || facts.Shadow || facts.Unkept || catalog.Optional(facts.wanted) {
		return r.Refs.ClearUnserved(facts.ref)
	}
	if refusal == nil && desired.IsIndex(facts.wanted.GetTarget()) && (facts.why != queue.Swept || r.Refs.Unserved(facts.ref) != "") {
		refusal = r.Registry.CheckPlatforms(ctx, facts.ref, facts.observed)
	}
	switch {
	case refusal == nil:
		return r.Refs.ClearUnserved(facts.ref)
	case !errors.Is(refusal, registry.ErrPullRule):
		return refusal
	}
	return r.Refs.SetUnserved(facts.ref, facts.wanted.GetRevision(), facts.observed, r.Registry.HandleRefusal(ctx, facts.ref, facts.observed, refusal))
}

// refusalWait returns when to ask again for a pull that a rule refuses. No notification says that the rule allows it now.
// People wait for rollouts and fresh pushes, so these are checked often. All others share one rate.
func (r *Reconciler) refusalWait(key queue.Key, err error, failures int) time.Duration {
	ref := key.Ref()
	if refused := new(causes.RefusedError); errors.As(err, &refused) && refused.Ref != ref {
		return r.Env.Between(queue.BackoffMax/2, queue.BackoffMax) // the refused ref moves its whole set
	}
	wait := queue.Delay(r.Env, failures, queue.FetchBackoffMax, 0)
	record, _ := r.Desired.Record(ref)
	since := record.GetPublishedAt()
	if push := r.Refs.Unpublished(ref); push != nil {
		since = push.GetSince()
	}
	if r.Env.Since(since.AsTime()) < recentRecordAge || desired.HoldsContent(record) && r.Refs.Pending(ref).GetState() == refs.Waiting {
		return wait
	}
	roundTime := time.Duration(r.Queue.Waiting(queue.Recovery|queue.Timeout)) * queue.RefusalPause
	return max(wait, r.Env.Between(roundTime/2, roundTime+roundTime/2))
}

// reportRefusedPull is Failed for a pull that a rule refuses. It is reported once, not at each attempt. A push to headquarters
// that waits for its scan or its signature is no failure.
func (r *Reporter) reportRefusedPull(ref catalog.Ref, failure refs.Failure) {
	refused := new(causes.RefusedError)
	isPush := !errors.As(failure.Err, &refused) && r.Config.Headquarters()
	if news := r.Refs.NextWork(ref).GetTrouble().GetSummary() != failure.Cause.GetSummary(); news && ref.Tag != "" {
		if isPush || refused.Waits {
			r.Events.Normal("PullRefused", ref.String(), failure.Cause.GetSummary())
		} else {
			r.Counts.Failed(failure.Cause.GetCause())
			r.Events.Warning("Failed", ref.String(), failure.Cause.GetSummary())
		}
	}
	if isPush {
		r.Refs.Fail(ref, failure)
	} else {
		r.Refs.Refuse(ref, failure, refused.Waits)
	}
}
