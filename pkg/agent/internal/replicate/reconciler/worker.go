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
func (k *Reconciler) Work(ctx context.Context) {
	k.Queue.ServeByPriority(ctx, queue.Workers, k.priority, func(key queue.Key) { k.Queue.Finish(key, k.attempt(ctx, key)) })
}

// attempt does what is due for a key, and reports the outcome.
func (k *Reconciler) attempt(ctx context.Context, key queue.Key) queue.Result {
	record, _ := k.Desired.Catalog().Get(key.Ref())
	freeze, _ := k.Desired.Frozen(record)
	tag, err := k.handle(ctx, key)
	if k.Queue.Cause(key) == queue.Prompted { // a sweep delivers nothing, and looks at the older tags itself
		err = cmp.Or(err, k.queueReplaced(key.Ref()))
	}
	if err == nil {
		err = k.Refs.Refusal(key.Ref()) // last, so that it delays no other work for the ref
	}
	if err == nil && k.Config.Headquarters() {
		tag = tag.Or(k.retrySkipped(ctx, key))
	}
	if ctx.Err() != nil {
		return queue.Result{}
	}
	if freeze != nil && err != nil {
		tag.Wait |= queue.Thaw // then the tag may need other work
	}
	return k.conclude(key, err).Or(tag)
}

// retrySkipped fetches the earlier images of a ref that a master still lacks. The ref's state does not depend on them.
func (k *Reconciler) retrySkipped(ctx context.Context, key queue.Key) queue.Result {
	err := k.Deliverer.FetchSkipped(ctx, key.Ref())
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
func (k *Reconciler) priority(key queue.Key) transferv1.Priority {
	ref := key.Ref()
	p, _ := k.Refs.Priority(ref)
	record, _ := k.Desired.Catalog().Get(ref)
	if _, announced := k.Announced.Get(key); announced || key.Digest != "" || catalog.Tombstone(record) {
		return max(p, transferv1.Priority_PRIORITY_PUSH)
	}
	return p
}

// handle publishes a referrer, or reconciles a ref. tag is what the tag waits for, and err is the outcome of all else.
func (k *Reconciler) handle(ctx context.Context, key queue.Key) (tag queue.Result, err error) {
	if key.Digest != "" {
		return tag, k.Publisher.ManifestPushed(ctx, key.Repository, key.Digest)
	}
	ref := key.Ref()
	why := k.Queue.Cause(key)
	repair := k.Refs.RepairNumber(ref)
	if repair > 0 {
		why = queue.Prompted // a sweep only finds work, and what was lost would seem to be restored
	}
	if err = k.resumeOrReconcile(ctx, ref, why); refs.WaitsFor(err, refs.TagEvents) {
		tag = k.conclude(key, err)
		err = nil
	}
	if k.Desired.Shadows(ref.Repository) {
		return tag, err
	}
	if err = k.fetchAhead(ctx, ref, why, err); err != nil || repair == 0 || tag.Wait == queue.OlderTags {
		return tag, err
	}
	if err := k.RepairHolds(ctx, ref); err != nil {
		return tag, err
	}
	tagStays := tag.Wait != 0 || states.Of(k.Refs.Pending(ref)).Left() // as during a freeze
	if record, _ := k.Desired.Record(ref); catalog.Tombstone(record) && !tagStays {
		k.Refs.Done(ref, record.GetRevision()) // an earlier attempt may have failed
	}
	return tag, k.Refs.CloseRepair(ref, repair)
}

// resumeOrReconcile continues a paused delivery whose image was replaced meanwhile, or else reconciles the tag.
func (k *Reconciler) resumeOrReconcile(ctx context.Context, ref catalog.Ref, why queue.Cause) (err error) {
	if why == queue.Prompted {
		defer func() { k.Refs.EndPause(ref, err) }()
	}
	paused := k.Refs.RecordToResume(ref)
	if paused == nil {
		return k.reconcileTag(ctx, ref, why)
	}
	if why != queue.Prompted { // a sweep delivers nothing
		k.Queue.Add(queue.KeyOf(ref))
		return nil
	}
	st, err := k.Refs.Stored(ref)
	if err != nil {
		return err
	}
	if err := k.Deliverer.Deliver(ctx, paused, st.Base); err != nil {
		return err
	}
	k.queueSignatures(ref.Repository, st.Base)
	return k.reconcileTag(ctx, ref, why)
}

// fetchAhead delivers content that the registry should have before a tag shows it. The registry may have refused the tag
// with tagErr, and still take the content. fetchAhead returns the error that matters more.
func (k *Reconciler) fetchAhead(ctx context.Context, ref catalog.Ref, why queue.Cause, tagErr error) error {
	if tagErr != nil && !errors.As(tagErr, new(*registry.Error)) && !errors.As(tagErr, new(*causes.LeftOutError)) {
		return tagErr
	}
	if record, _ := k.Desired.Record(ref); why != queue.Prompted && !k.Refs.HasAhead(record) && k.Desired.Keeps(ref) {
		k.Queue.Add(queue.KeyOf(ref))
		return tagErr
	}
	err := k.Deliverer.FetchAhead(ctx, ref)
	if errors.Is(tagErr, registry.ErrPullRule) {
		return cmp.Or(err, tagErr)
	}
	return cmp.Or(tagErr, err)
}
