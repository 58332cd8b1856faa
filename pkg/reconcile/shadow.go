package reconcile

import (
	"slices"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// In shadow mode, another tool, such as Harbor's replication, fills the registries. Pushes to headquarters are
// still published, so that the sites below have records to compare with. Changes that the agent would make in
// a registry are only reported.
//
// Below headquarters, no state is stored. At headquarters, the state after a publication is stored as usual.
// But a change that may come from Harbor's replication or from a backup counts neither as a push nor as a
// deletion, and the stored state is then forgotten. So when the mode ends, the changes that others have made
// meanwhile are neither drift nor conflicts.

// recallUnseenDeletion handles a deletion that the registry has reported, although this site never stored that
// the tag matched the record. The step Recall stores that base, so that Merge then detects the deletion, too.
func (d *decider) recallUnseenDeletion() {
	isMissing := d.Ours.Digest == "" && catalog.TagDigest(d.Theirs) != ""
	if d.Place != Headquarters || !isMissing || d.Deletion.GetRestore() {
		return
	}

	isUnseen := d.BaseRevision < d.Theirs.GetRevision()
	ownTagDeleted := d.DeletionReported && d.Own
	isReported := d.ImageDeleted || ownTagDeleted
	if isUnseen && isReported {
		d.Next = Recall
	}
}

// watchUnlessPublishing turns every action into a report, unless the action publishes a push or a deletion.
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

// requireUserChange lets a deletion, or the push of an older image, be published only if it certainly comes
// from a user. A restored backup and Harbor's replication look the same, since both bring back an earlier
// state.
func (d *decider) requireUserChange() {
	isGone := d.Ours.Digest == ""
	isKnownDeletion := d.Deletion != nil || d.DeletionReported

	// Each case that returns keeps the verdict. The other cases reject it.
	switch {
	case !isGone && !slices.Contains(d.Theirs.GetHistory(), d.Ours.Digest):
		return // the image is new
	case d.Deletion.GetRestore():
		// An operator wants the tag back.
	case isGone && isKnownDeletion:
		return // a deletion is listed only after it has passed this check
	case !d.Own:
		// The record comes from another registry, so this one may just be behind.
	case !isGone && d.PushedAt.After(d.Theirs.GetPublishedAt().AsTime()):
		return // the older image was pushed again
	default:
		if byUser, answered := d.ask(ChangedByUser); byUser || !answered {
			return
		}
	}

	// Forget the base, and only report the difference.
	d.Forget = true
	d.Verdict = verdict(Deliver, "an older version is here")
	if isGone {
		d.Reason = "the tag is missing here"
	}
	d.watchUnlessPublishing()
}
