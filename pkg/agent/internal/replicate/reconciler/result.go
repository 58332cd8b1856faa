package reconciler

import (
	"cmp"
	"errors"
	"time"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/admission"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/transfer"
)

const (
	// memberPollInterval is the longest time between two checks of what another member has done in the shared storage.
	memberPollInterval = 5 * time.Second
	// registryPollInterval is the longest time between two attempts at a registry that refuses all work.
	registryPollInterval = 30 * time.Second

	// verdictTimeout is how long a ref waits for a verifier before it asks again.
	verdictTimeout = 15 * time.Second

	// While the link or the registry does not work, only a few refs test it, and the others wait to be woken. After
	// linkTimeout or registryTimeout, a waiting ref makes its own attempt in any case.
	linkTimeout     = 24 * time.Hour
	registryTimeout = time.Hour

	// maxRateLimitedAttempts is how often a ref may get the status 429 before newer tags stop waiting for it.
	// Its image may never fit into the registry's rate limit.
	maxRateLimitedAttempts = 5
)

// conclude ends a step of the work on a key, given its error. It updates the reported state of the ref, and
// returns what the key waits for in the queue.
//
// The key is tried again when the event Result.Wait happens, or after the time Result.After at the latest. The
// empty result means that the key is done. Failed makes the queue count the attempt, so that the next wait is
// longer. Reopens is when a link or a registry that takes no work is expected to be usable again.
func (r *Reconciler) conclude(key queue.Key, err error) queue.Result {
	// ErrShadow means that the repository has returned to the shadow mode during the attempt. The Follower then queues
	// its refs again.
	if err == nil || errors.Is(err, registry.ErrShadow) {
		return queue.Result{}
	}

	// A *refs.Wait is no failure: it names the event for which the step waits.
	failures := r.Queue.Failures(key)
	if waitErr, ok := errors.AsType[*refs.Wait](err); ok {
		r.Refs.Await(key.Ref(), waitErr)
		if waitErr.For == queue.Member {
			// Poll for the other member's work. Nothing has failed: Failed is set only to make the waits grow.
			pause := queue.Delay(r.Env, failures, memberPollInterval, 0 /* minDelay */)
			return queue.Result{Wait: waitErr.For, After: pause, Failed: true}
		}
		return queue.Result{Wait: waitErr.For, After: waitErr.After}
	}

	// The end of a verifier's run wakes the ref.
	if admission.IsRunning(err) {
		return queue.Result{Wait: queue.Timeout, After: verdictTimeout}
	}

	// A budget has stopped the link over which the content must come.
	if stop, ok := transfer.StopOf(err); ok {
		cause := causes.Stopped(stop)
		r.Refs.Await(key.Ref(), &refs.Wait{For: queue.Link, Reason: causes.Summary(cause), Cause: cause})
		result := queue.Result{Wait: queue.Link, After: linkTimeout, Imported: stop.Imported}
		if !stop.Until.IsZero() {
			// The queue does not use the time of day, so the end of the stop is converted to the monotonic clock.
			result.Reopens = time.Now().Add(r.Env.Pause(stop.Until))
		}
		return result
	}

	return r.concludeFailure(key, err, failures)
}

// concludeFailure is conclude for a step that has failed. failures is the number of failures in a row before
// this one.
func (r *Reconciler) concludeFailure(key queue.Key, err error, failures int) queue.Result {
	event, pause := r.backoff(key, err, failures)
	result := queue.Result{Wait: event, After: pause, Reopens: time.Now().Add(pause), Failed: true}

	// These events concern the whole registry: it must accept requests again, or have space.
	registryEvents := event & (queue.Registry | queue.Space)
	concernsWholeRegistry := registryEvents != 0
	failure := refs.Failure{Err: err, Attempts: failures + 1, For: registryEvents}

	// The wait for each run of a verifier resets the queue's count of failures.
	if verdict, ok := errors.AsType[*causes.VerdictError](err); ok {
		failure.Attempts = verdict.Runs
	}

	// If the whole registry refuses work, the ref can wait long, since it is woken when the registry accepts
	// work again. But a ref of a rollout keeps trying, since its failures decide whether its group has failed.
	if concernsWholeRegistry && r.priority(key) < transferv1.Priority_PRIORITY_ROLLOUT {
		result.After += r.Env.Between(registryTimeout/2, registryTimeout)
	}

	// Tags are put oldest first. While failure.For has an event of the whole registry, newer tags wait for this
	// ref. That ends if the ref is rate limited too often. In the queue, the key still waits for queue.Registry.
	if errors.Is(err, registry.ErrTooMany) && failure.Attempts > maxRateLimitedAttempts {
		failure.For = queue.Recovery
	}

	// ErrChanged means that something has changed during the attempt. That is normal, and is reported only if it
	// persists.
	isHarmless := errors.Is(err, causes.ErrChanged) && failure.Attempts < ChangedFailureThreshold
	if !isHarmless {
		r.Failed(key, failure, pause)
	}
	return result
}

// backoff returns the event for which a key waits after a failure, and the time until the next attempt.
// failures is the number of failures in a row before this one.
//
// queue.Recovery happens for all keys at once, when there is a new source or leader, or the registry is back.
// With queue.Timeout, only the time ends the wait.
func (r *Reconciler) backoff(key queue.Key, err error, failures int) (queue.Event, time.Duration) {
	retryAfter := registry.RetryAfter(err)
	upTo := func(limit time.Duration) time.Duration { return queue.Delay(r.Env, failures, limit, retryAfter) }

	if verdict, ok := errors.AsType[*causes.VerdictError](err); ok {
		return queue.Timeout, max(verdict.RetryIn, time.Millisecond) // The time 0 would mean no timeout.
	}

	switch {
	case errors.Is(err, causes.ErrChanged):
		return queue.Recovery, ChangedWait(r.Env, failures)
	case errors.Is(err, registry.ErrPullRule):
		pause := r.refusalWait(key, err, failures)
		if pause > queue.BackoffMax {
			// So many refs are refused that they must not all return at once, as they would after a Recovery.
			return queue.Timeout, pause
		}
		return queue.Recovery, pause
	case errors.As(err, new(refs.ShortageError)):
		// There is not enough space.
		return queue.Space, upTo(queue.BackoffMax)
	case errors.Is(err, registry.ErrTooMany):
		return queue.Registry, upTo(cmp.Or(retryAfter, registryPollInterval))
	case r.acceptsNoWork(err):
		return queue.Registry, upTo(registryPollInterval)
	case retryAfter > 0:
		// The registry has asked for a wait, so no event may end it early.
		return queue.Timeout, upTo(queue.BackoffMax)
	case errors.As(err, new(*registry.Error)):
		return queue.Recovery, upTo(queue.BackoffMax)
	}
	// The error is not from this site's registry, as when a fetch from another site has failed.
	return queue.Recovery, upTo(queue.FetchBackoffMax)
}

// acceptsNoWork reports whether an error shows that the registry accepts no work at all: it is read-only, or the
// Monitor has confirmed an outage.
func (r *Reconciler) acceptsNoWork(err error) bool {
	if errors.Is(err, registry.ErrReadOnly) {
		return true
	}
	return errors.Is(err, registry.ErrUnavailable) && r.Checks.State().Err != nil
}
