package keeper

import (
	"cmp"
	"context"
	"errors"
	"time"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/deliver"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/status/causes"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// standbyPoll bounds the time between two checks of what another member of the shared storage has done.
const standbyPoll = 5 * time.Second

// Work takes keys from the queue until ctx ends. The site must have its catalog.
func (k *Keeper) Work(ctx context.Context) {
	k.Queue.Prioritize(k.priority)
	k.Queue.Serve(ctx, queue.Workers, func(key queue.Key) {
		ref := catalog.Ref{Repository: key.Repository, Tag: key.Tag}
		err := k.handle(k.Queue.Working(ctx, key), key)
		if err == nil {
			err = k.Refs.Refusal(ref) // last, so that it holds up no other work for the ref
		}
		if ctx.Err() != nil {
			k.Queue.Done(key, 0)
			return
		}
		if errors.Is(err, causes.ErrNoPlace) {
			k.Refs.AwaitPlace(ref)
			k.Queue.AwaitPlace(key)
			return
		}
		if stop, ok := transfer.StopOf(err); ok {
			k.Refs.AwaitLink(ref, causes.New(causes.CauseBudget, stop.Reason, stop.Fix))
			k.Queue.Park(key, stop.Until, stop.Imported)
			return
		}
		if wait, firm := k.retryAfter(key, err); firm {
			k.Queue.Postpone(key, wait)
		} else {
			k.Queue.Done(key, wait)
		}
	})
}

// priority returns the priority of the work for a key. A deletion, and a change that the registry has reported, go
// before the backlog.
func (k *Keeper) priority(key queue.Key) transferv1.Priority {
	ref := catalog.Ref{Repository: key.Repository, Tag: key.Tag}
	p, _ := k.Refs.Priority(ref)
	raw, _ := k.Desired.Catalog().Get(ref)
	if _, announced := k.Announced.Get(key); announced || key.Digest != "" || catalog.Tombstone(raw) {
		return max(p, transferv1.Priority_PRIORITY_PUSH)
	}
	return p
}

// retryAfter reports the outcome of an attempt and returns the wait before the next one; 0: none is needed.
// A firm wait was asked for by the registry, and nothing shortens it.
func (k *Keeper) retryAfter(key queue.Key, err error) (wait time.Duration, firm bool) {
	failures := k.Queue.Failures(key)
	switch {
	case err == nil, errors.Is(err, errPaused), errors.Is(err, causes.ErrInLine):
		return 0, false
	case errors.Is(err, registry.ErrShadow): // the repository was given back during the attempt: see Follower
		return 0, false
	case errors.Is(err, causes.ErrChanged):
		wait = ChangedWait(k.Env, failures)
		if failures+1 >= ChangedFailed {
			k.Failed(key, err, failures+1, wait)
		}
		return wait, false
	case errors.Is(err, registry.ErrPullRule):
		wait = k.refusalWait(key, err, failures)
		k.Failed(key, err, failures+1, wait)
		return wait, wait > queue.BackoffMax
	case errors.As(err, new(deliver.StandbyError)):
		k.Logger.Debug("another member works on a ref", "ref", key.Repository+":"+key.Tag, "reason", err)
		return queue.Delay(k.Env, failures, standbyPoll, 0), false
	}
	asked := registry.RetryAfter(err)
	wait = queue.Delay(k.Env, failures, maxDelay(err), asked)
	k.Failed(key, err, failures+1, wait)
	return wait, asked > 0
}

// maxDelay returns the longest wait after an error.
func maxDelay(err error) time.Duration {
	if errors.As(err, new(*registry.Error)) {
		return queue.BackoffMax
	}
	return queue.FetchBackoffMax
}

// handle does what is due for a key: a referrer is published, a ref is reconciled.
func (k *Keeper) handle(ctx context.Context, key queue.Key) error {
	if key.Digest != "" {
		return k.Publisher.ManifestPushed(ctx, key.Repository, key.Digest)
	}
	ref := catalog.Ref{Repository: key.Repository, Tag: key.Tag}
	why := k.Queue.Cause(key)
	repair := k.Refs.Repair(ref)
	if repair > 0 {
		why = queue.Prompted // a sweep only finds work, and what was lost would seem to be restored
	}
	if err := k.reconcileRef(ctx, ref, why); err != nil {
		return err
	}
	if repair == 0 || k.Desired.Shadows(ref.Repository) {
		return nil
	}
	if err := k.RepairHolds(ctx, ref); err != nil {
		return err
	}
	if raw, _ := k.Desired.Record(ref); catalog.Tombstone(raw) {
		k.Refs.Done(ref, raw.GetRevision()) // an earlier attempt may have failed
	}
	return k.Refs.Repaired(ref, repair)
}

// reconcileRef reconciles the tag of a ref, and delivers content that the registry should have before a tag
// shows it.
func (k *Keeper) reconcileRef(ctx context.Context, ref catalog.Ref, why queue.Cause) error {
	err := k.reconcileTag(ctx, ref, why)
	if err != nil && !errors.As(err, new(*registry.Error)) && !errors.As(err, new(*causes.LeftOutError)) &&
		!errors.Is(err, causes.ErrInLine) {
		return err
	}
	if k.Desired.Shadows(ref.Repository) {
		return err
	}
	raw, _ := k.Desired.Record(ref)
	if why != queue.Prompted && !k.Refs.HasAhead(raw) && k.Desired.Keeps(ref) {
		k.Queue.Add(queue.KeyOf(ref))
		return err
	}
	// The registry may refuse the tag and still take the content.
	ahead := k.Deliverer.FetchAhead(ctx, ref)
	if errors.Is(err, causes.ErrInLine) || errors.Is(err, registry.ErrPullRule) {
		return cmp.Or(ahead, err)
	}
	return cmp.Or(err, ahead)
}
