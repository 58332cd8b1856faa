package reconciler

import (
	"cmp"
	"context"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/reconcile"
)

// The steps that leave a tag as it is.

// leave reports a tag that differs from its record.
func (k *Reconciler) leave(f *refFacts, state, reason string, cause *treev1.Trouble) {
	k.Refs.Leave(f.ref, f.wanted.GetRevision(), refs.Difference{
		State:  state,
		Digest: f.observed,
		Reason: reason,
		Cause:  cause,
	})
}

// leaveUnread handles the error of a tag that could not be read. In a closed repository that is no error, unless
// the site should have the image.
func (k *Reconciler) leaveUnread(f *refFacts, err error) error {
	if !local.IsClosed(err) {
		k.Publisher.NoteUnread(f.ref, f.wanted, f.state, err)
		return err
	}
	k.Refs.EndPublish(f.ref, catalog.TagDigest(f.wanted))
	publishedHere := k.Config.Headquarters() && f.wanted.GetOrigin() == k.Config.Site // by an earlier version
	if f.wanted != nil && !publishedHere && !f.wanted.GetDeleted() && !catalog.Optional(f.wanted) && k.Desired.Keeps(f.ref) {
		return err
	}
	k.markDone(f)
	return nil
}

// report reports a tag that differs from its record and is left as it is.
func (k *Reconciler) report(ctx context.Context, f *refFacts, v reconcile.Verdict) error {
	if f.observed == "" && f.Deletion != nil {
		return k.Publisher.EndDeletion(ctx, f.wanted)
	}
	if f.BaseIsNewer {
		record, _ := k.Desired.Record(f.ref)
		newer := causes.NewerThanBackup(cmp.Or(record, f.wanted), cmp.Or(f.state.LastChange(f.observed).GetDigest(), f.observed))
		k.leave(f, refs.Drifted, newer.GetSummary(), newer)
		return nil
	}
	k.Events.Warning("Drift", f.ref.String(), v.Reason)
	k.leave(f, refs.Drifted, v.Reason, k.ExplainDrift(f.ref, f.observed))
	return nil
}

// warnDeleted reports that the newest image or the live release was deleted. A rule does so every night, and only the
// first time is news.
func (k *Reconciler) warnDeleted(f *refFacts, v reconcile.Verdict) {
	if catalog.SignedDigest(f.ref.Tag) != "" || !k.Refs.NoteDeleted(f.ref, catalog.TagDigest(f.wanted)) {
		return
	}
	what := v.Reason
	if v.Action == reconcile.Accept {
		what = "the only image of the repository was deleted here, and stays deleted"
	}
	k.Events.Warning("NewestDeleted", f.ref.String(), what+"; the likely cause is a retention rule that counts days "+
		"or pulls, or that does not retain this tag: see 'fanoutctl doctor'")
}

// leaveForeign leaves a tag alone that does not belong to the catalog, and notes what helps later: what an
// old tag shows, so that a push to it is noticed; else where its content is, so that it need not be sent
// again.
func (k *Reconciler) leaveForeign(ctx context.Context, f *refFacts) error {
	if k.isNewOld(f) {
		if err := k.Refs.SetOldDigest(f.ref, f.state, f.observed, f.since); err != nil {
			return err
		}
	} else if indexed, err := k.Content.IsIndexed(f.ref.Repository, f.observed); err != nil {
		return err
	} else if !indexed {
		k.Index(ctx, f.ref)
	}
	if f.wanted.GetDeleted() && f.observed != "" {
		// The deletion is done, but people should see that the site still shows the tag.
		k.leave(f, refs.Accepted,
			"pushed here, and never at headquarters: the deletion leaves it as it is",
			causes.New(cause.Accepted,
				sentence.New("foreign-tag", "it was pushed there, and never at headquarters; the deletion leaves it as it is"),
				sentence.New("fix-foreign-tag", "delete the tag in the site's registry, if it is not wanted there")))
		return nil
	}
	k.markDone(f)
	return nil
}

// isNewOld reports whether a tag shows an image from before the agent, and this site has not noted that yet.
func (k *Reconciler) isNewOld(f *refFacts) bool {
	isNoted := f.state.Base == f.observed && f.state.BaseRevision == 0 && !f.state.Gone
	isUnnotedOld := f.Existing && !isNoted
	return k.Config.Headquarters() && (f.Distrusted || isUnnotedOld)
}

// leaveEqual leaves a tag alone that is as it should be, and brings what this site knows of it up to date.
func (k *Reconciler) leaveEqual(ctx context.Context, f *refFacts) error {
	absent := f.state.Known && f.observed == ""
	if f.Unkept && absent {
		return k.Refs.MarkTrimmed(f.ref, f.wanted.GetRevision())
	}
	if f.Unkept {
		k.Refs.Dismiss(f.ref, f.wanted.GetRevision())
		return nil
	}
	if f.wanted == nil && absent && f.state.IsOld() && k.Config.Headquarters() {
		return k.History.ForgetOld(ctx, f.ref)
	}
	if f.unconfirmed {
		// The tag was found correct since the registry was lost, so a later change to it counts again.
		if err := k.Refs.Confirm(f.ref, f.state, f.since); err != nil {
			return err
		}
	}
	if f.why != queue.Swept && f.wanted != nil && !f.wanted.GetDeleted() && f.observed == f.wanted.GetTarget().GetDigest() {
		if changed, err := k.Publisher.SyncReferrers(ctx, f.ref, f.wanted); changed || err != nil {
			return err
		}
	}
	if st := f.state; st.Intent != "" && st.Intent == f.observed && f.observed == catalog.TagDigest(f.wanted) &&
		st.IntentRevision == f.wanted.GetRevision() {
		if err := k.Deliverer.FinishMove(ctx, f.wanted); err != nil {
			return err
		}
	}
	k.markDone(f)
	return nil
}

// markDone notes that nothing is left to do for the ref.
func (k *Reconciler) markDone(f *refFacts) {
	if f.wanted != nil {
		k.Refs.Done(f.ref, f.wanted.GetRevision())
	} else {
		k.Refs.DropWithoutRecord(f.ref)
	}
}
