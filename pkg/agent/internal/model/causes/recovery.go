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

// NewerThanBackup is the problem of a tag that a site keeps, since a restored headquarters has an older record. The digest
// is empty if the tag was deleted.
func NewerThanBackup(rec *catalogv1.Record, digest string) *treev1.Trouble {
	if slices.ContainsFunc(rec.GetReleases(), recovery.IsCandidate) {
		return New(cause.NewerThanBackup, undecidedTag, fixUndecided)
	}
	ref := catalog.RefOf(rec)
	fix := sentence.New("fix-newer-than-backup", "push or promote the right image at headquarters; to release the one that is "+
		"here, by the policy's plan or else to all groups at once, copy it to headquarters if it is missing there, and run: "+
		"fanoutctl promote %s@%s --as %s", ref.Repository, digest, ref.Tag)
	if digest == "" {
		fix = sentence.New("fix-deleted-since-backup", "push or promote the right image at headquarters, or run: "+
			"fanoutctl unpublish %s", ref)
	}
	for _, release := range rec.GetReleases() {
		if release.GetRollout() != "" && release.GetTarget().GetDigest() == digest {
			fix = fixShowRollout(release.GetRollout()) // its wave has passed since the backup
		}
	}
	return New(cause.NewerThanBackup, sentence.New("newer-than-backup",
		"the site keeps this tag as it is, since that is newer than the backup from which headquarters was restored"), fix)
}

// undecidedTag is why a tag stays as it is after a restore.
var undecidedTag = sentence.New("undecided-tag", "the tag is undecided since the restore of headquarters, so each site keeps its image")

var fixUndecided = sentence.New("fix-undecided-tag",
	"to see the images and the commands that choose one, run at headquarters: fanoutctl restore --finish --dry-run")

// Undecided is the problem of a headquarters whose catalog has undecided tags, or nil.
func Undecided(snap *catalog.Snapshot) *treev1.Trouble {
	var refs []string
	for _, rec := range snap.Undecided() {
		refs = append(refs, catalog.RefOf(rec).String())
	}
	if len(refs) == 0 || !snap.Founded() {
		return nil
	}
	return New(cause.NewerThanBackup, sentence.New("undecided-tags",
		"these tags are undecided or in conflict since the restore: %s", sentence.List(refs, maxNamedAfterRestore)), fixUndecided)
}

// ImagesLost is the problem of a headquarters that can get some images from no site.
func ImagesLost(exact string, refs []string) *treev1.Trouble {
	return New(exact, sentence.New("images-lost", "no site that answers has the images of %s", sentence.List(refs, maxNamedAfterRestore)),
		sentence.New("fix-images-lost", "push them again, or run: fanoutctl unpublish --lost"))
}

// RestoreUnfollowed is the problem of a restored headquarters until a group follows it.
func RestoreUnfollowed() *treev1.Trouble {
	return New(cause.RestoreUnfinished,
		sentence.New("restore-unfollowed", "no group has followed this headquarters yet, so it changes no registry but an embedded one"),
		sentence.New("fix-restore-unfollowed", "if this is a drill, stop this agent; otherwise let a province connect"))
}

// FormerHeadquartersAlive is the problem of a restored headquarters that has found the old one before any group had followed.
func FormerHeadquartersAlive(addr string) *treev1.Trouble {
	return New(cause.RestoreUnfinished,
		sentence.New("former-alive", "the old headquarters has answered at %s since the takeover, so this one is suspended", addr),
		sentence.New("fix-former-alive", "stop this agent; or, if the old headquarters is gone now, run: fanoutctl restore --finish"))
}

// SecondHeadquarters is the problem of a headquarters beside which a restored one runs.
func SecondHeadquarters(addr string) *treev1.Trouble {
	return New(cause.SecondHeadquarters,
		sentence.New("second-headquarters", "a second headquarters runs at %s; no group follows it, and it is suspended", addr),
		sentence.New("fix-second-headquarters", "stop its agent; if it was a standby, remove its configuration and its data, and add it again"))
}

// DataLost is the problem of a headquarters that has had a catalog, and has none now.
func DataLost(dataDir string) *treev1.Trouble {
	return New(cause.DataLost,
		sentence.New("data-lost", "headquarters has lost its data, and publishes nothing: the data directory %s has no catalog", dataDir),
		sentence.New("fix-data-lost", "mount its disk and restart the agent; if the data is gone, run 'fanoutctl catalog restore FILE' "+
			"or 'fanoutctl catalog adopt'; to start without images and policies, run 'fanoutctl restore --fresh'"))
}

// FoundEmpty is the advice for a site that has lost its data.
func FoundEmpty(dataDir string) *treev1.Trouble {
	return New(cause.FoundEmpty,
		sentence.New("data-was-lost", "the agent found its data directory %s empty, although it has run before", dataDir),
		sentence.New("fix-data-was-lost", "if a disk is not mounted, mount it and restart the agent; otherwise this advice ends after a day"))
}

// RestoreUnfinished is the problem of a headquarters whose restore waits for its last step.
func RestoreUnfinished() *treev1.Trouble {
	return New(cause.RestoreUnfinished,
		sentence.New("restore-unfinished", "the restore of headquarters is not finished, so pushes and groups wait"),
		sentence.New("fix-restore-unfinished", "apply the settings that have changed since the backup, and run: fanoutctl restore --finish"))
}

// RestoreIncomplete is the problem of a headquarters that has received only a part of a saved catalog.
func RestoreIncomplete() *treev1.Trouble {
	return New(cause.RestoreUnfinished, sentence.New("restore-incomplete", "only a part of the saved catalog is restored"),
		sentence.New("fix-restore-incomplete", "if the command was interrupted, run it again: fanoutctl catalog restore FILE"))
}

// RestoreFailed is the problem of a saved catalog that the agent can't restore by itself.
func RestoreFailed(file string, err error) *treev1.Trouble {
	return New(cause.RestoreUnfinished, sentence.New("restore-failed", "the agent can't restore %s: %s", file, err.Error()),
		sentence.New("fix-restore-failed", "correct that, or run: fanoutctl catalog restore FILE"))
}

// Replaced is the problem of a headquarters that has a successor at an address.
func Replaced(successor string) *treev1.Trouble {
	return New(cause.Replaced,
		sentence.New("headquarters-replaced", "the headquarters at %s has replaced this one, which publishes nothing more", successor),
		sentence.New("fix-headquarters-replaced", "push to the new one; to join it, stop this agent, move its configuration directory and "+
			"its dataDir away, run 'fanoutctl token create' there for a new member, and then 'fanoutd join' here"))
}

// maxNamedAfterRestore bounds the repositories or refs that a problem names.
const maxNamedAfterRestore = 5

// PolicyLost is the problem of repositories whose pushes wait since a restore.
func PolicyLost(repositories []string) *treev1.Trouble {
	return New(cause.PolicyLost,
		sentence.New("policy-lost", "pushes to %s wait, since the restore may have lost a policy", sentence.List(repositories, maxNamedAfterRestore)),
		sentence.New("fix-policy-lost", "apply your policies again; if none is missing, run: fanoutctl restore --finish --without-policies"))
}

// NewerSettings is the problem of settings that stay as they were before a restore, until a person decides. It returns nil
// if a group's catalog has none.
func NewerSettings(snap *catalog.Snapshot, group string) *treev1.Trouble {
	table := snap.Access()
	if !snap.Founded() && len(table.GetMerged()) > 0 {
		return New(cause.NewerThanBackup,
			sentence.New("settings-newer-than-backup", "%s keeps settings that are newer than the backup from which "+
				"headquarters was restored: %s", group, strings.Join(table.GetMerged(), ", ")),
			sentence.New("fix-settings-newer-than-backup", "apply the current files at headquarters, and repeat the other "+
				"changes there; or, to give up all newer settings and tags, run at %s: fanoutctl epoch accept --move-back", group))
	}
	if !snap.Founded() || len(table.GetOrigins()) == 0 {
		return nil
	}
	withheld := pull.TableOf(table).WithheldProjects
	if len(withheld) == 0 {
		return nil
	}
	return New(cause.NewerThanBackup,
		sentence.New("projects-withheld", "these projects are public in Harbor, but were not before the restore, so the "+
			"groups still require a login: %s", phrase.List(withheld, 10)),
		sentence.New("fix-projects-withheld", "make them private in Harbor; to open one, make it public again when this "+
			"problem no longer names it"))
}
