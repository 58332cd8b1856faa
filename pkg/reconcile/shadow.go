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
	if d.Place == Headquarters && d.Ours.Digest == "" && catalog.TagDigest(d.Theirs) != "" &&
		d.BaseRevision < d.Theirs.GetRevision() && (d.ImageDeleted || d.DeletionReported && d.Own) &&
		!d.Deletion.GetRestore() {
		d.Next = Recall
	}
}

// watchUnlessPublishing turns every action into a report, unless the action publishes a push or a deletion.
func (d *decider) watchUnlessPublishing() {
	if d.Action.Publishes() {
		return
	}

	d.Next = Watch
	if d.Action == Deliver && !d.Base.Known { // this site remembers nothing, and need not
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
	switch {
	case !isGone && !slices.Contains(d.Theirs.GetHistory(), d.Ours.Digest):
		return
	case d.Deletion.GetRestore():
	case isGone && (d.Deletion != nil || d.DeletionReported): // it was listed for that reason
		return
	case !d.Own:
	case !isGone && d.PushedAt.After(d.Theirs.GetPublishedAt().AsTime()):
		return
	default:
		if byUser, answered := d.ask(ChangedByUser); byUser || !answered {
			return
		}
	}
	d.Forget = true
	d.Verdict = verdict(Deliver, "an older version is here")
	if isGone {
		d.Reason = "the tag is missing here"
	}
	d.watchUnlessPublishing()
}
