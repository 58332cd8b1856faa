package causes

import (
	"slices"
	"strings"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/domain/pull"
	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// This file has the explanations for the loss of headquarters' data, and for its restore from a backup.
//
// After a restore, the sites may have newer images than the backup. A tag is undecided if it has several
// candidate images, among which a person must choose. The record stores each candidate as a release: an entry
// that gives some groups another image for the tag. A group follows a restored headquarters once it has
// accepted it in place of the old one.

// NewerThanBackup explains that a site leaves a tag as it is, because headquarters was restored from a backup and
// has only the older record rec. digest is the image that the tag has at the site. It is empty if the tag was
// deleted after the backup.
func NewerThanBackup(rec *catalogv1.Record, digest string) *treev1.Trouble {
	if slices.ContainsFunc(rec.GetReleases(), recovery.IsCandidate) {
		return New(cause.NewerThanBackup, undecidedTag, fixUndecided)
	}

	summary := sentence.New("newer-than-backup",
		"the site keeps this tag as it is, since that is newer than the backup from which headquarters was restored")
	return New(cause.NewerThanBackup, summary, fixNewerThanBackup(rec, digest))
}

// fixNewerThanBackup returns the fix for NewerThanBackup, which has the same parameters.
func fixNewerThanBackup(rec *catalogv1.Record, digest string) *sentence.Sentence {
	// If the record has a rollout of the site's image, that rollout has reached this group after the backup. The
	// newest such rollout counts.
	for _, release := range slices.Backward(rec.GetReleases()) {
		if release.GetRollout() != "" && release.GetTarget().GetDigest() == digest {
			return fixShowRollout(release.GetRollout())
		}
	}

	ref := catalog.RefOf(rec)
	if digest == "" {
		return sentence.New("fix-deleted-since-backup", "push or promote the right image at headquarters, or run: "+
			"fanoutctl unpublish %s", ref)
	}
	return sentence.New("fix-newer-than-backup", "push or promote the right image at headquarters; to release the one that is "+
		"here, by the policy's plan or else to all groups at once, copy it to headquarters if it is missing there, and run: "+
		"fanoutctl promote %s@%s --as %s", ref.Repository, digest, ref.Tag)
}

// undecidedTag is the summary for an undecided tag. After a restore of headquarters, such a tag has several
// candidate images, and it does not change until a person chooses one.
var undecidedTag = sentence.New("undecided-tag", "the tag is undecided since the restore of headquarters, so each site keeps its image")

// fixUndecided is the fix for undecided tags.
var fixUndecided = sentence.New("fix-undecided-tag",
	"to see the images and the commands that choose one, run at headquarters: fanoutctl restore --finish --dry-run")

// Undecided explains that the catalog of headquarters has undecided tags. It returns nil if there are none, or
// if snap is the catalog of another group.
func Undecided(snap *catalog.Snapshot) *treev1.Trouble {
	var refs []string
	for _, rec := range snap.Undecided() {
		refs = append(refs, catalog.RefOf(rec).String())
	}

	isHeadquarters := snap.Founded()
	if len(refs) == 0 || !isHeadquarters {
		return nil
	}
	return New(cause.NewerThanBackup, sentence.New("undecided-tags",
		"these tags are undecided or in conflict since the restore: %s", sentence.List(refs, maxNamedAfterRestore)), fixUndecided)
}

// ImagesLost explains that headquarters can't get the images of refs from any site. exact is the exact cause
// that these refs have.
func ImagesLost(exact string, refs []string) *treev1.Trouble {
	return New(exact,
		sentence.New("images-lost", "no site that answers has the images of %s", sentence.List(refs, maxNamedAfterRestore)),
		sentence.New("fix-images-lost", "push them again, or run: fanoutctl unpublish --lost"))
}

// RestoreUnfollowed explains that headquarters was restored, but that no group has followed it yet.
func RestoreUnfollowed() *treev1.Trouble {
	return New(cause.RestoreUnfinished,
		sentence.New("restore-unfollowed", "no group has followed this headquarters yet, so it changes no registry but an embedded one"),
		sentence.New("fix-restore-unfollowed", "if this is a drill, stop this agent; otherwise let a province connect"))
}

// FormerHeadquartersAlive explains that a restored headquarters is suspended, because the old headquarters
// answered at addr before any group had followed the restored one.
func FormerHeadquartersAlive(addr string) *treev1.Trouble {
	return New(cause.RestoreUnfinished,
		sentence.New("former-alive", "the old headquarters has answered at %s since the takeover, so this one is suspended", addr),
		sentence.New("fix-former-alive", "stop this agent; or, if the old headquarters is gone now, run: fanoutctl restore --finish"))
}

// SecondHeadquarters explains that a second, restored headquarters runs at addr while this one is still
// active.
func SecondHeadquarters(addr string) *treev1.Trouble {
	return New(cause.SecondHeadquarters,
		sentence.New("second-headquarters", "a second headquarters runs at %s; no group follows it, and it is suspended", addr),
		sentence.New("fix-second-headquarters", "stop its agent; if it was a standby, remove its configuration and its data, and add it again"))
}

// PredecessorRuns explains that members of the headquarters which this one has replaced still run at addrs.
func PredecessorRuns(addrs []string) *treev1.Trouble {
	return New(cause.SecondHeadquarters,
		sentence.New("predecessor-runs", "the old headquarters still runs at %s, and a push to it reaches no site",
			sentence.List(addrs, maxNamedAfterRestore)),
		sentence.New("fix-predecessor-runs", "stop its agents, or let its machines join this headquarters as new members"))
}

// DataLost explains that headquarters once had a catalog, but that its data directory contains none now.
func DataLost(dataDir string) *treev1.Trouble {
	return New(cause.DataLost,
		sentence.New("data-lost", "headquarters has lost its data, and publishes nothing: the data directory %s has no catalog", dataDir),
		sentence.New("fix-data-lost", "mount its disk and restart the agent; if the data is gone, run 'fanoutctl catalog restore FILE' "+
			"or 'fanoutctl catalog adopt'; to start without images and policies, run 'fanoutctl restore --fresh'"))
}

// FoundEmpty explains that a site found its data directory empty, although its agent has run before. This is
// only advice.
func FoundEmpty(dataDir string) *treev1.Trouble {
	return New(cause.FoundEmpty,
		sentence.New("data-was-lost", "the agent found its data directory %s empty, although it has run before", dataDir),
		sentence.New("fix-data-was-lost", "if a disk is not mounted, mount it and restart the agent; otherwise this advice ends after a day"))
}

// RestoreUnfinished explains that the restore of headquarters waits until a person runs its last step.
func RestoreUnfinished() *treev1.Trouble {
	return New(cause.RestoreUnfinished,
		sentence.New("restore-unfinished", "the restore of headquarters is not finished, so pushes and groups wait"),
		sentence.New("fix-restore-unfinished", "apply the settings that have changed since the backup, and run: fanoutctl restore --finish"))
}

// RestoreIncomplete explains that headquarters has received only a part of a saved catalog.
func RestoreIncomplete() *treev1.Trouble {
	return New(cause.RestoreUnfinished, sentence.New("restore-incomplete", "only a part of the saved catalog is restored"),
		sentence.New("fix-restore-incomplete", "if the command was interrupted, run it again: fanoutctl catalog restore FILE"))
}

// RestoreFailed explains that the agent has failed to restore the saved catalog in file by itself.
func RestoreFailed(file string, err error) *treev1.Trouble {
	return New(cause.RestoreUnfinished, sentence.New("restore-failed", "the agent can't restore %s: %s", file, err.Error()),
		sentence.New("fix-restore-failed", "correct that, or run: fanoutctl catalog restore FILE"))
}

// Replaced explains that another headquarters has replaced this one. successor is the address of the new one.
func Replaced(successor string) *treev1.Trouble {
	return New(cause.Replaced,
		sentence.New("headquarters-replaced", "the headquarters at %s has replaced this one, which publishes nothing more", successor),
		sentence.New("fix-headquarters-replaced", "push to the new one; to join it, stop this agent, move its configuration directory and "+
			"its dataDir away, run 'fanoutctl token create' there for a new member, and then 'fanoutd join' here"))
}

const (
	// maxNamedAfterRestore limits the number of repositories or refs that an explanation in this file names.
	maxNamedAfterRestore = 5
	// maxNamedProjects limits the number of projects that NewerSettings names.
	maxNamedProjects = 10
)

// PolicyLost explains that pushes to some repositories wait, because the restore may have lost their policy.
func PolicyLost(repositories []string) *treev1.Trouble {
	return New(cause.PolicyLost,
		sentence.New("policy-lost", "pushes to %s wait, since the restore may have lost a policy",
			sentence.List(repositories, maxNamedAfterRestore)),
		sentence.New("fix-policy-lost", "apply your policies again; if none is missing, run: fanoutctl restore --finish --without-policies"))
}

// NewerSettings explains that some settings stay as they were before the restore of headquarters, until a
// person decides about them. snap is the catalog of the given group. It returns nil if there are no such
// settings.
func NewerSettings(snap *catalog.Snapshot, group string) *treev1.Trouble {
	isHeadquarters := snap.Founded()
	if isHeadquarters {
		return explainWithheldProjects(snap.Access())
	}
	return explainKeptSettings(snap.Access(), group)
}

// explainKeptSettings explains that a group below headquarters keeps its own settings, because they are newer than
// the backup. It returns nil if the group's access table has no such settings.
func explainKeptSettings(table *catalogv1.Access, group string) *treev1.Trouble {
	keptKinds := table.GetMerged()
	if len(keptKinds) == 0 {
		return nil
	}

	return New(cause.NewerThanBackup,
		sentence.New("settings-newer-than-backup", "%s keeps settings that are newer than the backup from which "+
			"headquarters was restored: %s", group, strings.Join(keptKinds, ", ")),
		sentence.New("fix-settings-newer-than-backup", "apply the current files at headquarters, and repeat the other "+
			"changes there; or, to give up all newer settings and tags, run at %s: fanoutctl epoch accept --move-back", group))
}

// explainWithheldProjects explains that some projects are public in the Harbor of a restored headquarters, but
// still require a login at the groups. It returns nil if there are none.
func explainWithheldProjects(table *catalogv1.Access) *treev1.Trouble {
	// The access table records the origins of its settings only after a restore.
	wasRestored := len(table.GetOrigins()) > 0
	if !wasRestored {
		return nil
	}
	withheld := pull.TableOf(table).WithheldProjects
	if len(withheld) == 0 {
		return nil
	}

	return New(cause.NewerThanBackup,
		sentence.New("projects-withheld", "these projects are public in Harbor, but were not before the restore, so the "+
			"groups still require a login: %s", phrase.List(withheld, maxNamedProjects)),
		sentence.New("fix-projects-withheld", "make them private in Harbor; to open one, make it public again when this "+
			"problem no longer names it"))
}
