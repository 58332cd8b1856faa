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
	if d.Place != Headquarters || !isMissing {
		return
	}
	if d.Deletion.GetRestore() {
		return // an operator wants the tag back
	}
	if d.BaseRevision >= d.Theirs.GetRevision() {
		return // the base is up to date
	}

	// The report of the deletion may name the record's image (ImageDeleted). If it does not, the registry has
	// still had that image if the record was published from its storage (Own).
	if d.ImageDeleted || (d.DeletionReported && d.Own) {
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

// requireUserChange lets a deletion or a push be published only if it certainly comes from a user. Otherwise
// it forgets the base, and sets the step Watch. Only verdicts that publish reach this rule.
//
// A deletion and the push of an older image are doubtful. A restored backup and Harbor's replication can look
// the same, since both bring back an earlier state.
func (d *decider) requireUserChange() {
	if d.Ours.Digest == "" {
		if d.isDoubtfulDeletion() {
			d.watchInstead("the tag is missing here")
		}
		return
	}
	if d.isDoubtfulPush() {
		d.watchInstead("an older version is here")
	}
}

// watchInstead replaces a verdict that publishes, and forgets the base. The registry then counts as being
// behind the record. So the new verdict is Deliver, which shadow mode only reports.
func (d *decider) watchInstead(reason string) {
	d.Forget = true
	d.Verdict = verdict(Deliver, reason)
	d.watchUnlessPublishing()
}

// isDoubtfulDeletion reports whether the tag may be missing because of a backup or Harbor's replication.
func (d *decider) isDoubtfulDeletion() bool {
	if d.Deletion.GetRestore() {
		return true // an operator wants the tag back
	}
	if d.Deletion != nil {
		return false // the catalog lists the deletion, so it has passed this check before
	}
	if d.DeletionReported {
		return false
	}
	if !d.Own {
		return true // the record comes from another registry, so this registry may just be behind
	}
	return d.lacksProofOfUser()
}

// isDoubtfulPush reports whether the tag's image may come from a backup or from Harbor's replication.
func (d *decider) isDoubtfulPush() bool {
	if !slices.Contains(d.Theirs.GetHistory(), d.Ours.Digest) {
		return false // the record never had this image, so it is a new push
	}
	if !d.Own {
		return true // the record comes from another registry, so this registry may just be behind
	}
	if d.PushedAt.After(d.Theirs.GetPublishedAt().AsTime()) {
		return false // the older image was pushed again after the record was published
	}
	return d.lacksProofOfUser()
}

// lacksProofOfUser asks the caller of Decide whether other content of the registry proves that a user has
// changed the tag. Until it has the answer, it sets the step Ask and returns false, so that the verdict stays.
func (d *decider) lacksProofOfUser() bool {
	byUser, answered := d.ask(ChangedByUser)
	return answered && !byUser
}
