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

// This file has the steps that leave a tag in the registry as it is. They update the stored and the reported
// state of its ref, and may publish or repair referrers.
//
// An old tag is one that a registry of headquarters had before the agent. The base is the digest and the
// revision that this site last stored as correct for a tag. An unkept tag is one that the group's subscription
// does not select.
//
// In refFacts, wanted is the record as it applies to this group, or nil. state is what this site has stored
// about the ref. observed is the digest that the registry serves, or empty if the tag is missing.

// leaveDifferent notes that a tag differs from its record and stays so. The site reports the ref with the given state,
// reason and cause.
func (r *Reconciler) leaveDifferent(facts *refFacts, state, reason string, cause *treev1.Trouble) {
	r.Refs.Leave(facts.ref, facts.wanted.GetRevision(), refs.Difference{
		State:  state,
		Digest: facts.observed,
		Reason: reason,
		Cause:  cause,
	})
}

// leaveUnread handles a tag that could not be read, because the request has failed with err. It returns err, or
// nil if the failure does not matter.
//
// The failure can be ignored only in a closed repository (see local.IsClosed), such as one in a proxy cache. Such
// a repository can have no content, so there is nothing to publish. It is a problem only if the site should have
// the image.
func (r *Reconciler) leaveUnread(facts *refFacts, err error) error {
	if !local.IsClosed(err) {
		r.Publisher.NoteUnread(facts.ref, facts.wanted, facts.state, err)
		return err
	}

	r.Refs.EndPublish(facts.ref, catalog.TagDigest(facts.wanted))

	if r.needsImageInClosed(facts) {
		return err
	}
	r.markDone(facts)
	return nil
}

// needsImageInClosed reports whether this site should have the image of a ref whose repository is closed.
func (r *Reconciler) needsImageInClosed(facts *refFacts) bool {
	hasImage := facts.wanted != nil && !facts.wanted.GetDeleted()
	hasExpired := catalog.Optional(facts.wanted)
	if !hasImage || hasExpired {
		return false
	}
	if r.Config.Headquarters() && facts.wanted.GetOrigin() == r.Config.Site {
		return false // An earlier version of the agent has published the tag from this closed repository.
	}
	return r.Desired.Keeps(facts.ref)
}

// reportDrift reports a tag that differs from its record, and leaves it as it is.
func (r *Reconciler) reportDrift(ctx context.Context, facts *refFacts, verdict reconcile.Verdict) error {
	if facts.observed == "" && facts.Deletion != nil {
		// The catalog still lists the tag as deleted at this site. But the settings no longer propagate
		// deletions, so the entry is outdated.
		return r.Publisher.EndDeletion(ctx, facts.wanted)
	}

	// The tag is newer than the record, because headquarters was restored from a backup.
	if facts.BaseIsNewer {
		// The cause is built from the catalog's full record, and from the image that this site has last put. If
		// one of them is unknown, the facts stand in for it.
		record, _ := r.Desired.Record(facts.ref)
		image := cmp.Or(facts.state.LastChange(facts.observed).GetDigest(), facts.observed)
		newer := causes.NewerThanBackup(cmp.Or(record, facts.wanted), image)
		r.leaveDifferent(facts, refs.Drifted, newer.GetSummary(), newer)
		return nil
	}

	r.Events.Warning("Drift", facts.ref.String(), verdict.Reason)
	r.leaveDifferent(facts, refs.Drifted, verdict.Reason, r.ExplainDrift(facts.ref, facts.observed))
	return nil
}

// warnDeleted warns that the newest image or the live release was deleted in this registry. A retention rule
// may do that every night, so it warns only once for each image, and not at all for signatures.
func (r *Reconciler) warnDeleted(facts *refFacts, verdict reconcile.Verdict) {
	if isSignature := catalog.SignedDigest(facts.ref.Tag) != ""; isSignature {
		return
	}
	if isFirstTime := r.Refs.NoteDeleted(facts.ref, catalog.TagDigest(facts.wanted)); !isFirstTime {
		return
	}

	what := verdict.Reason
	if verdict.Action == reconcile.Accept {
		what = "the only image of the repository was deleted here, and stays deleted"
	}
	r.Events.Warning("NewestDeleted", facts.ref.String(), what+"; the likely cause is a retention rule that counts days "+
		"or pulls, or that does not retain this tag: see 'fanoutctl doctor'")
}

// leaveForeign handles a tag that does not belong to the catalog. It leaves the tag alone, and stores what
// will be useful later.
func (r *Reconciler) leaveForeign(ctx context.Context, facts *refFacts) error {
	if err := r.rememberForeign(ctx, facts); err != nil {
		return err
	}

	if facts.wanted.GetDeleted() && facts.observed != "" {
		// The deletion needs no more work here, but people should see that the site still has the tag.
		r.leaveDifferent(facts, refs.Accepted,
			"pushed here, and never at headquarters: the deletion leaves it as it is",
			causes.New(cause.Accepted,
				sentence.New("foreign-tag", "it was pushed there, and never at headquarters; the deletion leaves it as it is"),
				sentence.New("fix-foreign-tag", "delete the tag in the site's registry, if it is not wanted there")))
		return nil
	}
	r.markDone(facts)
	return nil
}

// rememberForeign stores the digest of an old tag, so that a push to the tag is noticed. For any other tag, it
// indexes the content, so that other images can use it without a fetch.
func (r *Reconciler) rememberForeign(ctx context.Context, facts *refFacts) error {
	if r.isUnrecordedOld(facts) {
		return r.Refs.SetOldDigest(facts.ref, facts.state, facts.observed, facts.askedAt)
	}

	isIndexed, err := r.Content.IsIndexed(facts.ref.Repository, facts.observed)
	if err != nil {
		return err
	}
	if !isIndexed {
		r.Index(ctx, facts.ref)
	}
	return nil
}

// isUnrecordedOld reports whether a tag at headquarters must be stored as old, so that its image is not
// treated as a push. That applies to an image from before the agent whose digest is not stored yet, and to any
// image that may have come back with a backup of the registry.
func (r *Reconciler) isUnrecordedOld(facts *refFacts) bool {
	if !r.Config.Headquarters() {
		return false
	}
	if facts.Distrusted {
		return true
	}

	// A base without a revision is the stored digest of an old tag.
	isStoredAsOld := facts.state.Base == facts.observed && facts.state.BaseRevision == 0 && !facts.state.Gone
	return facts.Existing && !isStoredAsOld
}

// leaveEqual handles a tag that needs no change. It brings the stored state up to date, and compares the
// referrers.
func (r *Reconciler) leaveEqual(ctx context.Context, facts *refFacts) error {
	isStoredButMissing := facts.state.Known && facts.observed == ""
	if facts.Unkept {
		if isStoredButMissing {
			// The tag is gone, as if this site had trimmed (removed) it.
			return r.Refs.MarkTrimmed(facts.ref, facts.wanted.GetRevision())
		}
		r.Refs.Dismiss(facts.ref, facts.wanted.GetRevision())
		return nil
	}

	isMissingOld := facts.wanted == nil && isStoredButMissing && facts.state.IsOld()
	if isMissingOld && r.Config.Headquarters() {
		return r.History.ForgetOld(ctx, facts.ref)
	}

	if facts.isUnconfirmed {
		// The tag was found correct after the loss of the registry, so a later change to it is trusted again.
		if err := r.Refs.Confirm(facts.ref, facts.state, facts.askedAt); err != nil {
			return err
		}
	}

	// queue.Swept means that the sweep has seen no change of the referrers, so they need no comparison.
	hasImage := facts.wanted != nil && !facts.wanted.GetDeleted()
	servesImage := hasImage && facts.observed == facts.wanted.GetTarget().GetDigest()
	if facts.why != queue.Swept && servesImage {
		if changed, err := r.Publisher.SyncReferrers(ctx, facts.ref, facts.wanted); changed || err != nil {
			return err
		}
	}

	if facts.hasUnfinishedMove() {
		if err := r.Deliverer.FinishMove(ctx, facts.wanted); err != nil {
			return err
		}
	}

	r.markDone(facts)
	return nil
}

// hasUnfinishedMove reports whether an earlier attempt has put the tag for the current record, and ended before
// it could store that.
func (f *refFacts) hasUnfinishedMove() bool {
	// Intent is the digest that the attempt stored before the put.
	servesIntent := f.state.Intent != "" && f.state.Intent == f.observed
	isIntentCurrent := f.observed == catalog.TagDigest(f.wanted) && f.state.IntentRevision == f.wanted.GetRevision()
	return servesIntent && isIntentCurrent
}

// markDone notes that nothing is left to do for the ref.
func (r *Reconciler) markDone(facts *refFacts) {
	if facts.wanted != nil {
		r.Refs.Done(facts.ref, facts.wanted.GetRevision())
	} else {
		r.Refs.DropWithoutRecord(facts.ref)
	}
}
