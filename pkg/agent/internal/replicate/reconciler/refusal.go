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

	// The registry can also refuse single platforms of an index. Each platform costs a request, so the quick
	// check for a sweep (queue.Swept) skips them, unless the image was refused before.
	if refusal == nil && desired.IsIndex(facts.wanted.GetTarget()) {
		if facts.why != queue.Swept || r.Refs.Unserved(facts.ref) != "" {
			refusal = r.Registry.CheckPlatforms(ctx, facts.ref, facts.observed)
		}
	}

	switch {
	case refusal == nil:
		return r.Refs.ClearUnserved(facts.ref)
	case !errors.Is(refusal, registry.ErrPullRule):
		return refusal
	}
	refused := r.Registry.HandleRefusal(ctx, facts.ref, facts.observed, refusal)
	return r.Refs.SetUnserved(facts.ref, facts.wanted.GetRevision(), facts.observed, refused)
}

// refusalWait returns how long to wait before a refused pull is tried again. The agent must poll, since no
// notification reports that a rule allows the pull now.
func (r *Reconciler) refusalWait(key queue.Key, err error, failures int) time.Duration {
	ref := key.Ref()

	// If the refused image belongs to another ref of the same rollout, this ref can wait long. The other ref
	// polls, and then moves the tags of both.
	refused := new(causes.RefusedError)
	if errors.As(err, &refused) && refused.Ref != ref {
		return r.Env.Between(queue.BackoffMax/2, queue.BackoffMax)
	}

	// People wait for fresh pushes and for rollouts, so these get the short wait.
	shortWait := queue.Delay(r.Env, failures, queue.FetchBackoffMax, 0 /* minDelay */)
	record, _ := r.Desired.Record(ref)
	since := record.GetPublishedAt()
	if push := r.Refs.Unpublished(ref); push != nil {
		since = push.GetSince()
	}
	if r.Env.Since(since.AsTime()) < recentRecordAge {
		return shortWait
	}
	if desired.HoldsContent(record) && r.Refs.Pending(ref).GetState() == refs.Waiting {
		return shortWait
	}

	// All other refs together make about one check per queue.RefusalPause. So the wait is about the time that
	// one round through all waiting refs takes.
	roundTime := time.Duration(r.Queue.Waiting(queue.Recovery|queue.Timeout)) * queue.RefusalPause
	return max(shortWait, r.Env.Between(roundTime/2, roundTime+roundTime/2))
}

// reportRefusedPull does the work of Reporter.Failed for a pull that a rule of the registry refuses. It adds
// an event only when the cause changes, not at each attempt. Two kinds of refusals are not counted as
// failures:
//
//   - A push to headquarters waits for its scan or its signature (isPush).
//   - The tag has not been moved to the refused image yet, or a scan is running (RefusedError.Waits).
func (r *Reporter) reportRefusedPull(ref catalog.Ref, failure refs.Failure) {
	// A refused delivery has a RefusedError. Without one, refused keeps its zero value.
	refused := new(causes.RefusedError)
	isPush := !errors.As(failure.Err, &refused) && r.Config.Headquarters()

	isNewCause := r.Refs.NextWork(ref).GetTrouble().GetSummary() != failure.Cause.GetSummary()
	if isNewCause && ref.Tag != "" {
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
