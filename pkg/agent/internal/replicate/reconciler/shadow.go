package reconciler

import (
	"context"
	"time"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/reconcile"
)

// watch reports what would be done for a tag if its repository were not in shadow mode.
func (k *Reconciler) watch(ctx context.Context, f *refFacts, d reconcile.Decision) error {
	if d.Forget && f.state.Known && !f.state.IsOld() {
		if err := k.Refs.Forget(f.ref); err != nil {
			return err
		}
	}
	would := causes.Would(catalog.TagDigest(f.wanted))
	why := causes.Shadow(would, d.Reason)
	switch d.Action {
	case reconcile.None, reconcile.Adopt:
		return k.watchEqual(ctx, f)
	case reconcile.Foreign:
		return k.leaveForeign(ctx, f)
	case reconcile.Remove, reconcile.Trim:
		would = causes.Would("")
		why = causes.Shadow(would, d.Reason)
	case reconcile.Report, reconcile.Accept:
		would = sentence.New("would-leave", "would leave the tag as it is")
		why = causes.New(cause.Accepted,
			sentence.New("stays-after-shadow", "it stays as it is, also after the shadow mode: %s", sentence.Quote(d.Reason)), nil)
	}
	k.leave(f, refs.Accepted, would.GetText()+": "+d.Reason, why)
	k.lookAgain(f)
	return nil
}

// watchEqual handles a tag that is as the catalog says. Nothing is stored, since others change the registry. When
// the shadow mode ends, the tag is compared as if this site saw it for the first time.
func (k *Reconciler) watchEqual(ctx context.Context, f *refFacts) error {
	if f.wanted == nil {
		return nil
	}
	if f.observed == catalog.TagDigest(f.wanted) {
		k.Refs.MarkServed(f.wanted) // so the next push here is later, even without a notification
	}
	if k.Config.Headquarters() && !f.Swept && f.observed != "" && f.observed == catalog.TagDigest(f.wanted) {
		if changed, _, err := k.Publisher.PublishReferrers(ctx, f.ref, f.wanted); changed || err != nil {
			return err
		}
	}
	k.Refs.Dismiss(f.ref, f.wanted.GetRevision())
	return nil
}

// lookAgain lets a difference be compared again soon while its record is new: Harbor's replication takes longer than the
// record, and nothing says when it has ended. Each wait is as long as the record is old. Later, the sweeps do it.
func (k *Reconciler) lookAgain(f *refFacts) {
	const atLeast, until = time.Second, 5 * time.Minute
	if age := k.Env.Since(f.wanted.GetPublishedAt().AsTime()).Abs(); age < until {
		k.Queue.Later(f.key, max(age, atLeast))
	}
}
