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

// Work takes keys from the queue until ctx ends. The site must have its catalog.
func (r *Reconciler) Work(ctx context.Context) {
	r.Queue.ServeByPriority(ctx, queue.Workers, r.priority, func(key queue.Key) { r.Queue.Finish(key, r.attempt(ctx, key)) })
}

// attempt does what is due for a key, and reports the outcome.
func (r *Reconciler) attempt(ctx context.Context, key queue.Key) queue.Result {
	record, _ := r.Desired.Catalog().Get(key.Ref())
	freeze, _ := r.Desired.Frozen(record)
	tagWait, err := r.handle(ctx, key)
	if r.Queue.Cause(key) == queue.Prompted { // a sweep delivers nothing, and looks at the older tags itself
		err = cmp.Or(err, r.queueReplaced(key.Ref()))
	}
	if err == nil {
		err = r.Refs.Refusal(key.Ref()) // last, so that it delays no other work for the ref
	}
	if err == nil && r.Config.Headquarters() {
		tagWait = tagWait.Or(r.retrySkipped(ctx, key))
	}
	if ctx.Err() != nil {
		return queue.Result{}
	}
	if freeze != nil && err != nil {
		tagWait.Wait |= queue.Thaw // then the tag may need other work
	}
	return r.conclude(key, err).Or(tagWait)
}

// retrySkipped fetches the earlier images of a ref that a master still lacks. The ref's state does not depend on them.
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

// priority returns the priority of the work for a key. A deletion, and a change that the registry has reported, go
// before the backlog.
func (r *Reconciler) priority(key queue.Key) transferv1.Priority {
	ref := key.Ref()
	p, _ := r.Refs.Priority(ref)
	record, _ := r.Desired.Catalog().Get(ref)
	if _, announced := r.Announced.Get(key); announced || key.Digest != "" || catalog.Tombstone(record) {
		return max(p, transferv1.Priority_PRIORITY_PUSH)
	}
	return p
}

// handle publishes a referrer, or reconciles a ref. tag is what the tag waits for, and err is the outcome of all else.
func (r *Reconciler) handle(ctx context.Context, key queue.Key) (tagWait queue.Result, err error) {
	if key.Digest != "" {
		return tagWait, r.Publisher.ManifestPushed(ctx, key.Repository, key.Digest)
	}
	ref := key.Ref()
	why := r.Queue.Cause(key)
	repairNumber := r.Refs.RepairNumber(ref)
	if repairNumber > 0 {
		why = queue.Prompted // a sweep only finds work, and what was lost would seem to be restored
	}
	if err = r.resumeOrReconcile(ctx, ref, why); refs.WaitsFor(err, refs.TagEvents) {
		tagWait = r.conclude(key, err)
		err = nil
	}
	if r.Desired.Shadows(ref.Repository) {
		return tagWait, err
	}
	if err = r.fetchAhead(ctx, ref, why, err); err != nil || repairNumber == 0 || tagWait.Wait == queue.OlderTags {
		return tagWait, err
	}
	if err := r.RepairHolds(ctx, ref); err != nil {
		return tagWait, err
	}
	tagStays := tagWait.Wait != 0 || states.Of(r.Refs.Pending(ref)).Left() // as during a freeze
	if record, _ := r.Desired.Record(ref); catalog.Tombstone(record) && !tagStays {
		r.Refs.Done(ref, record.GetRevision()) // an earlier attempt may have failed
	}
	return tagWait, r.Refs.CloseRepair(ref, repairNumber)
}

// resumeOrReconcile continues a paused delivery whose image was replaced meanwhile, or else reconciles the tag.
func (r *Reconciler) resumeOrReconcile(ctx context.Context, ref catalog.Ref, why queue.Cause) (err error) {
	if why == queue.Prompted {
		defer func() { r.Refs.EndPause(ref, err) }()
	}
	paused := r.Refs.RecordToResume(ref)
	if paused == nil {
		return r.reconcileTag(ctx, ref, why)
	}
	if why != queue.Prompted { // a sweep delivers nothing
		r.Queue.Add(queue.KeyOf(ref))
		return nil
	}
	st, err := r.Refs.Stored(ref)
	if err != nil {
		return err
	}
	if err := r.Deliverer.Deliver(ctx, paused, st.Base); err != nil {
		return err
	}
	r.queueSignatures(ref.Repository, st.Base)
	return r.reconcileTag(ctx, ref, why)
}

// fetchAhead delivers content that the registry should have before a tag shows it. The registry may have refused the tag
// with tagErr, and still take the content. fetchAhead returns the error that matters more.
func (r *Reconciler) fetchAhead(ctx context.Context, ref catalog.Ref, why queue.Cause, tagErr error) error {
	if tagErr != nil && !errors.As(tagErr, new(*registry.Error)) && !errors.As(tagErr, new(*causes.LeftOutError)) {
		return tagErr
	}
	if record, _ := r.Desired.Record(ref); why != queue.Prompted && !r.Refs.HasAhead(record) && r.Desired.Keeps(ref) {
		r.Queue.Add(queue.KeyOf(ref))
		return tagErr
	}
	err := r.Deliverer.FetchAhead(ctx, ref)
	if errors.Is(tagErr, registry.ErrPullRule) {
		return cmp.Or(err, tagErr)
	}
	return cmp.Or(tagErr, err)
}
