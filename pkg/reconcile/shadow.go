package reconcile

import (
	"slices"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// This file has the rules that Decide applies in shadow mode. They use the three sides of Merge: Ours is the
// tag in this site's registry, Theirs is the catalog's record, and Base is the digest that this site has
// stored as the last one that it delivered or published.
//
// In shadow mode, another tool, such as Harbor's replication, fills the registries. Pushes to headquarters are
// still published, so that the sites below have records to compare with. Changes that the agent would make in
// a registry are only reported.
//
// A site below headquarters stores no base. Headquarters stores the base after a publication, as usual. But
// if a change may come from Harbor's replication or from a backup, headquarters does not publish the change,
// and forgets the base. So when the mode ends, such changes count neither as drift nor as conflicts.

// recallUnseenDeletion handles a tag that was deleted at headquarters before this site had stored the record's
// image as its base. Without that base, Merge can't tell a deleted tag from one that has not arrived yet. So
// if the registry has reported the deletion of that image, recallUnseenDeletion chooses the step Recall, which
// makes the caller store the base and decide again.
func (d *decider) recallUnseenDeletion() {
	isMissing := d.Ours.Digest == "" && catalog.TagDigest(d.Theirs) != ""
	if d.Place != Headquarters || !isMissing || d.Deletion.GetRestore() {
		return
	}

	baseIsOlderThanRecord := d.BaseRevision < d.Theirs.GetRevision()

	// Own means that the record was published from this registry's storage, so the registry has had its image.
	// ImageDeleted means that the report of the deletion names that image.
	ownTagDeleted := d.DeletionReported && d.Own
	recordImageWasDeleted := d.ImageDeleted || ownTagDeleted
	if baseIsOlderThanRecord && recordImageWasDeleted {
		d.Next = Recall
	}
}

// watchUnlessPublishing sets the step Watch, so that the caller only reports the verdict. A verdict that
// publishes a push or a deletion is exempt.
func (d *decider) watchUnlessPublishing() {
	if d.Action.Publishes() {
		return
	}

	d.Next = Watch

	// It is normal in shadow mode that there is no base, so the reason does not mention that.
	if d.Action == Deliver && !d.Base.Known {
		d.Reason = "it shows another image"
		if d.Ours.Digest == "" {
			d.Reason = "it is missing there"
		}
	}
}

// requireUserChange keeps a verdict that publishes only if the change certainly comes from a user. Otherwise
// it replaces the verdict with a report. Only verdicts that publish reach this rule.
//
// A deletion and the push of an older image are doubtful. A restored backup and Harbor's replication can look
// the same, since both bring back an earlier state.
func (d *decider) requireUserChange() {
	if !d.isDoubtfulChange() {
		return
	}

	// Forget the base, and only report the difference. Nothing is delivered: watchUnlessPublishing turns the
	// verdict Deliver into a report.
	d.Forget = true
	if d.Ours.Digest == "" {
		d.Verdict = verdict(Deliver, "the tag is missing here")
	} else {
		d.Verdict = verdict(Deliver, "an older version is here")
	}
	d.watchUnlessPublishing()
}

// isDoubtfulChange reports whether the change of the tag may come from a backup or from Harbor's replication.
// If it needs an answer first, it sets the step Ask and returns false, so that the verdict stays as it is.
func (d *decider) isDoubtfulChange() bool {
	isGone := d.Ours.Digest == ""

	// An image that is not among the record's earlier targets is a new push.
	if !isGone && !slices.Contains(d.Theirs.GetHistory(), d.Ours.Digest) {
		return false
	}
	// An operator wants the tag back.
	if d.Deletion.GetRestore() {
		return true
	}

	// The registry has reported the deletion, or the catalog lists it. The catalog lists only deletions that
	// have passed this check before.
	isKnownDeletion := d.Deletion != nil || d.DeletionReported
	if isGone && isKnownDeletion {
		return false
	}

	// The record comes from another registry, so this registry may just be behind.
	if !d.Own {
		return true
	}
	// The older image was pushed again after the record was published.
	if !isGone && d.PushedAt.After(d.Theirs.GetPublishedAt().AsTime()) {
		return false
	}

	byUser, answered := d.ask(ChangedByUser)
	return answered && !byUser
}
