package reconcile

import (
	"slices"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// In shadow mode, pushes to headquarters are published, so that the sites below have something to compare with.
// What would be done in the registry is only reported.
//
// Below headquarters nothing is stored. At headquarters the state after a publish is stored as always. But what
// may come from Harbor's replication or from a backup is no push and no deletion, and then the state is
// forgotten. So what others did meanwhile is neither drift nor a conflict when the mode ends.

// recallUnseenDeletion finds the deletion of an image that the registry has reported, although this site never stored
// that the registry showed the image. With that base, Merge finds the deletion too.
func (d *decider) recallUnseenDeletion() {
	if d.Place == Headquarters && d.Ours.Digest == "" && catalog.TagDigest(d.Theirs) != "" &&
		d.BaseRevision < d.Theirs.GetRevision() && (d.ImageDeleted || d.DeletionReported && d.Own) &&
		!d.Deletion.GetRestore() {
		d.Next = Recall
	}
}

// watchUnlessPublishing turns every other action into a report.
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

// requireUserChange publishes a deletion, or the push of an older image, only if it is known not to come from a backup or
// from Harbor's replication. Those bring back what was there before.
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
