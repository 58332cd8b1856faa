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

// A registry can have rules that refuse pulls, for example of images that are not scanned or not signed. Such an image
// does not count as delivered, even if its tag is correct.

// checkPullable notes whether the registry allows pulls of the image under a tag that matches its record.
// refusal is the error with which the registry has refused the tag itself, or nil.
//
// If a rule refuses the pull, checkPullable stores the ref as "unserved", and does not return the refusal. The
// worker reads it from Refs.Refusal when the rest of its work is done.
func (r *Reconciler) checkPullable(ctx context.Context, facts *refFacts, refusal error) error {
	servesRecord := facts.observed != "" && facts.observed == catalog.TagDigest(facts.wanted)
	// The image need not be pullable in shadow mode, if the subscription does not keep it, or if it has
	// expired.
	needNotBePullable := facts.Shadow || facts.Unkept || catalog.Optional(facts.wanted)
	if !servesRecord || needNotBePullable {
		return r.Refs.ClearUnserved(facts.ref)
	}

	pullErr := refusal
	if pullErr == nil && r.shouldCheckPlatforms(facts) {
		pullErr = r.Registry.CheckPlatforms(ctx, facts.ref, facts.observed)
	}

	switch {
	case pullErr == nil:
		return r.Refs.ClearUnserved(facts.ref)
	case errors.Is(pullErr, registry.ErrPullRule):
		refused := r.Registry.HandleRefusal(ctx, facts.ref, facts.observed, pullErr)
		return r.Refs.SetUnserved(facts.ref, facts.wanted.GetRevision(), facts.observed, refused)
	default:
		return pullErr
	}
}

// shouldCheckPlatforms reports whether the pull of each platform must be tried, since a registry can also refuse
// single platforms of an index.
func (r *Reconciler) shouldCheckPlatforms(facts *refFacts) bool {
	if !desired.IsIndex(facts.wanted.GetTarget()) {
		return false
	}
	if facts.why != queue.Swept {
		return true
	}
	// Each platform costs a request, so the quick check for a sweep skips them, unless the image was refused before.
	return r.Refs.Unserved(facts.ref) != ""
}

// refusalWait returns how long to wait before a refused pull is tried again. The agent must poll, since no
// notification reports that a rule allows the pull now.
func (r *Reconciler) refusalWait(key queue.Key, err error, failures int) time.Duration {
	ref := key.Ref()

	// If the refused image belongs to another ref of the same rollout, this ref can wait long. The other ref
	// polls, and then moves the tags of both.
	if refused, ok := errors.AsType[*causes.RefusedError](err); ok && refused.Ref != ref {
		return r.Env.Between(queue.BackoffMax/2, queue.BackoffMax)
	}

	shortWait := queue.Delay(r.Env, failures, queue.FetchBackoffMax, 0 /* minDelay */)
	if r.isAwaitedByPeople(ref) {
		return shortWait
	}

	// All other refs together make about one check per queue.RefusalPause. So the wait is about the time that
	// one round through all waiting refs takes.
	roundTime := time.Duration(r.Queue.Waiting(queue.Recovery|queue.Timeout)) * queue.RefusalPause
	return max(shortWait, r.Env.Between(roundTime/2, roundTime+roundTime/2))
}

// isAwaitedByPeople reports whether a ref is a fresh push, or waits as a part of a rollout.
func (r *Reconciler) isAwaitedByPeople(ref catalog.Ref) bool {
	record, _ := r.Desired.Record(ref)
	changedAt := record.GetPublishedAt()
	if push := r.Refs.Unpublished(ref); push != nil {
		changedAt = push.GetSince()
	}
	if r.Env.Since(changedAt.AsTime()) < recentRecordAge {
		return true
	}
	// HoldsContent is true if the record has content that arrives ahead of its tag, as in a rollout.
	return desired.HoldsContent(record) && r.Refs.Pending(ref).GetState() == refs.Waiting
}

// reportRefusedPull does the work of Reporter.Failed for a pull that a rule of the registry refuses. It adds
// an event only when the cause changes, not at each attempt.
func (r *Reporter) reportRefusedPull(ref catalog.Ref, failure refs.Failure) {
	// Only a refused delivery has a RefusedError. Two kinds of refusals are not counted as failures.
	refused, isDelivery := errors.AsType[*causes.RefusedError](failure.Err)
	// A push to headquarters waits for its scan or its signature.
	isPush := !isDelivery && r.Config.Headquarters()
	// A delivery has not moved the tag to the refused image yet, or a scan is running.
	isWaitingDelivery := isDelivery && refused.Waits

	isNewCause := r.Refs.NextWork(ref).GetTrouble().GetSummary() != failure.Cause.GetSummary()
	if isNewCause && ref.Tag != "" {
		if isPush || isWaitingDelivery {
			r.Events.Normal("PullRefused", ref.String(), failure.Cause.GetSummary())
		} else {
			r.Counts.Failed(failure.Cause.GetCause())
			r.Events.Warning("Failed", ref.String(), failure.Cause.GetSummary())
		}
	}

	if isPush {
		r.Refs.Fail(ref, failure)
	} else {
		r.Refs.Refuse(ref, failure, isWaitingDelivery)
	}
}
