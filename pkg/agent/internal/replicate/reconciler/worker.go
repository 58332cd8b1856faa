package reconciler

import (
	"cmp"
	"context"
	"errors"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// A worker takes a key from the queue, and makes one attempt for it. A key is a ref, or a manifest without a tag. The
// attempt reconciles the tag, delivers the content that must arrive ahead of the tag, and completes a requested repair.
// A repair restores content that the registry has lost.
//
// The queue knows why it has a key. A key is queue.Prompted if a notification, a change in the catalog or a user has
// added it. Any other key comes from a sweep, and its attempt only compares. If the comparison finds something to
// deliver, the attempt adds the key again as prompted. That leaves the delivery to a "regular worker".

// Work runs the workers, which take keys from the queue and reconcile them, until ctx ends. It must not be
// called before the site has loaded its catalog.
func (r *Reconciler) Work(ctx context.Context) {
	r.Queue.ServeByPriority(ctx, queue.Workers, r.priority, func(key queue.Key) {
		result := r.attempt(ctx, key)
		r.Queue.Finish(key, result)

		if pause := r.Queue.Pause(key); pause > 0 {
			r.Logger.Debug("a ref is woken again and again without progress", "ref", key.Ref().String(), "retry_in", pause)
		}
	})
}

// attempt does all work that is due for a key, and reports the outcome. It returns what the key waits for in
// the queue.
func (r *Reconciler) attempt(ctx context.Context, key queue.Key) queue.Result {
	record, _ := r.Desired.Catalog().Get(key.Ref())
	freeze, _ := r.Desired.Frozen(record)
	wasFrozen := freeze != nil

	tagWait, err := r.handle(ctx, key)

	// A delivered tag may replace older tags, so queue the older tags. A key from a sweep needs no such step: its
	// attempt delivers nothing, and the sweep checks the older tags itself.
	if r.Queue.Cause(key) == queue.Prompted {
		err = cmp.Or(err, r.queueReplaced(key.Ref()))
	}

	// A refused pull is reported last, so that it delays no other work for the ref.
	if err == nil {
		err = r.Refs.Refusal(key.Ref())
	}
	if err == nil && r.Config.Headquarters() {
		tagWait = tagWait.Or(r.retrySkipped(ctx, key))
	}

	if ctx.Err() != nil {
		return queue.Result{}
	}
	if wasFrozen && err != nil {
		// Also wake the ref when the freeze ends, because its tag may then need different work.
		tagWait.Wait |= queue.Thaw
	}
	// With Or, the key is tried again as soon as either of the two waits ends.
	return r.conclude(key, err).Or(tagWait)
}

// retrySkipped fetches the earlier images of a ref that this registry of headquarters still lacks, because their
// delivery was skipped. The result says when to try again. A failure is not reported, since the state of the ref
// does not depend on these images.
func (r *Reconciler) retrySkipped(ctx context.Context, key queue.Key) queue.Result {
	err := r.Deliverer.FetchSkipped(ctx, key.Ref())
	if w, waits := errors.AsType[*refs.Wait](err); waits {
		return queue.Result{Wait: w.For, After: w.After}
	}
	if err != nil {
		return queue.Result{Wait: queue.Timeout, After: queue.FetchBackoffMax}
	}
	return queue.Result{}
}

// priority returns the priority of the work for a key. Deletions and changes that the registry has reported
// get at least the priority of a push, so that they go before the backlog.
func (r *Reconciler) priority(key queue.Key) transferv1.Priority {
	ref := key.Ref()
	priority, _ := r.Refs.Priority(ref)
	record, _ := r.Desired.Catalog().Get(ref)
	_, isAnnounced := r.Announced.Get(key)
	if isAnnounced || key.Digest != "" || catalog.Tombstone(record) {
		return max(priority, transferv1.Priority_PRIORITY_PUSH)
	}
	return priority
}

// handle does the main work for a key. A key with a digest stands for a manifest without a tag, such as a
// referrer. Any other key is a ref, whose tag is reconciled, and whose other content is delivered and
// repaired.
//
// The tag can wait, for example for the end of a freeze, while the rest of the work continues. So tagWait is
// what the tag waits for, and err is the outcome of everything else.
func (r *Reconciler) handle(ctx context.Context, key queue.Key) (tagWait queue.Result, err error) {
	if key.Digest != "" {
		return tagWait, r.Publisher.ManifestPushed(ctx, key.Repository, key.Digest)
	}

	ref := key.Ref()
	why := r.Queue.Cause(key)
	repairNumber := r.Refs.RepairNumber(ref)
	hasOpenRepair := repairNumber > 0
	if hasOpenRepair {
		// Treat a ref with an open repair as prompted, so that it gets a real delivery. An attempt for a sweep
		// only compares, so the lost content would wrongly count as restored.
		why = queue.Prompted
	}

	tagWait, tagErr := r.handleTag(ctx, key, why)
	if r.Desired.Shadows(ref.Repository) {
		return tagWait, tagErr // In shadow mode, nothing is delivered or repaired.
	}
	if err := r.fetchAhead(ctx, ref, why, tagErr); err != nil {
		return tagWait, err
	}
	if hasOpenRepair {
		return tagWait, r.completeRepair(ctx, ref, repairNumber, tagWait)
	}
	return tagWait, nil
}

// handleTag reconciles the tag of a ref. If the tag only has to wait, it returns that wait instead of an error.
func (r *Reconciler) handleTag(ctx context.Context, key queue.Key, why queue.Cause) (tagWait queue.Result, _ error) {
	err := r.resumeOrReconcile(ctx, key.Ref(), why)
	if refs.WaitsFor(err, refs.TagEvents) {
		return r.conclude(key, err), nil
	}
	return queue.Result{}, err
}

// completeRepair delivers again the content that this site keeps for a ref under holds (extra tags that protect
// it), and closes the repair with the given number. tagWait is what the ref's tag waits for.
func (r *Reconciler) completeRepair(ctx context.Context, ref catalog.Ref, repairNumber uint64, tagWait queue.Result) error {
	if tagWait.Wait == queue.OlderTags {
		return nil // While the tag waits for older tags, its delivery has not ended, so the repair stays open.
	}
	if err := r.RepairHolds(ctx, ref); err != nil {
		return err
	}

	// A deleted ref may still be reported as failed because of an earlier attempt. It is done now, unless its tag has to
	// stay, as during a freeze.
	tagStays := tagWait.Wait != 0 || states.Of(r.Refs.Pending(ref)).IsLeftAlone()
	if record, _ := r.Desired.Record(ref); catalog.Tombstone(record) && !tagStays {
		r.Refs.Done(ref, record.GetRevision())
	}
	return r.Refs.CloseRepair(ref, repairNumber)
}

// resumeOrReconcile reconciles the tag of a ref. If the ref has a paused delivery of an image that a newer
// record has replaced meanwhile, it first completes that delivery.
func (r *Reconciler) resumeOrReconcile(ctx context.Context, ref catalog.Ref, why queue.Cause) (err error) {
	if why == queue.Prompted {
		// Forget the paused delivery afterwards, unless err pauses it again. A sweep does not resume the
		// delivery, so it must not forget it either.
		defer func() { r.Refs.EndPause(ref, err) }()
	}

	paused := r.Refs.RecordToResume(ref)
	if paused == nil {
		return r.reconcileTag(ctx, ref, why)
	}
	if why != queue.Prompted {
		// A sweep delivers nothing, so the ref is left to a regular worker.
		r.Queue.Add(queue.KeyOf(ref))
		return nil
	}

	st, err := r.Refs.Stored(ref)
	if err != nil {
		return err
	}
	// Base is the digest that this site last delivered under the tag.
	if err := r.Deliverer.Deliver(ctx, paused, st.Base); err != nil {
		return err
	}
	r.queueSignatures(ref.Repository, st.Base)
	return r.reconcileTag(ctx, ref, why)
}

// fetchAhead delivers the content that the registry should have before a tag points to it, such as a staged
// image. tagErr is the error of the work on the tag, or nil. The registry may have refused the tag, and still
// accept this content. fetchAhead returns the more important of tagErr and its own error.
func (r *Reconciler) fetchAhead(ctx context.Context, ref catalog.Ref, why queue.Cause, tagErr error) error {
	if !allowsFetchAhead(tagErr) {
		return tagErr
	}

	// A sweep delivers nothing, so missing content is left to a regular worker.
	record, _ := r.Desired.Record(ref)
	if why != queue.Prompted && !r.Refs.HasAhead(record) && r.Desired.Keeps(ref) {
		r.Queue.Add(queue.KeyOf(ref))
		return tagErr
	}

	err := r.Deliverer.FetchAhead(ctx, ref)
	// The tag's error comes first, unless it is only a refused pull.
	if errors.Is(tagErr, registry.ErrPullRule) {
		return cmp.Or(err, tagErr)
	}
	return cmp.Or(tagErr, err)
}

// allowsFetchAhead reports whether the other content of a ref may be fetched after the work on its tag has
// returned tagErr. Only two kinds of errors allow that: an error of the registry, and referrers that were left out.
func allowsFetchAhead(tagErr error) bool {
	if tagErr == nil {
		return true
	}
	return errors.As(tagErr, new(*registry.Error)) || errors.As(tagErr, new(*causes.LeftOutError))
}
