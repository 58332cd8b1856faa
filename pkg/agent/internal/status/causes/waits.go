package causes

import (
	"fmt"
	"strings"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/clock"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/desired"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// Reasons why a site does not show what the catalog has, though nothing failed.

// New returns a problem with a cause, one sentence about it, and what a person does; the latter may be empty.
func New(cause, summary, fix string) *treev1.Trouble {
	t := &treev1.Trouble{Cause: cause, Summary: summary, Mend: fix}
	if wider := widerCauses[cause]; wider != "" {
		t.Cause, t.ExactCause = wider, cause
	}
	return t
}

// ExplainDrift explains why a change that somebody made in the registry here is left alone. shown is the digest that
// the tag has now; empty if it was deleted.
func (x *Explainer) ExplainDrift(ref catalog.Ref, shown string) *treev1.Trouble {
	if x.Config.Headquarters() && shown == "" {
		return New(causeDrift, "it was deleted in that registry, and by publish.deletes such a deletion is not published",
			fmt.Sprintf("run fanoutctl unpublish %s to delete it everywhere", ref))
	}
	what := "changed"
	if shown == "" {
		what = "deleted"
	}
	return New(causeDrift, "the tag was "+what+" there, and drift is set to report",
		"set drift to repair in the Group document for "+x.Config.Group+", or, if the configuration of its agents sets it, change that and restart them")
}

// Expired explains why a site need not have a tag. everywhere is false if only its own registry has deleted the tag.
func Expired(ref catalog.Ref, everywhere bool) *treev1.Trouble {
	if everywhere {
		return New(CauseExpired, "headquarters has deleted the tag, so only the sites that have the image keep it",
			fmt.Sprintf("to deliver it again, push it, or run fanoutctl undo %s", ref))
	}
	return New(CauseExpired, "that registry has deleted the tag, and other sites still get the image",
		fmt.Sprintf("to get it back there, run fanoutctl deletions restore %s", ref))
}

// PurgeBlocked explains that tags which a purge does not delete need its image.
func PurgeBlocked(tags []string) *treev1.Trouble {
	return New(causePurge, "the image stays, since other tags in that registry need it: "+phrase.List(tags, 5),
		"delete these tags in the site's registry, or purge them if they are published")
}

// PurgeShared explains that other images have manifests of a purged one.
func PurgeShared(images []string) *treev1.Trouble {
	return New(causePurge, "the image or a part of it stays, since these have it, too: "+phrase.List(images, 5),
		"purge each of them, or delete it in the site's registry if it was never published: fanoutctl unpublish "+
			images[0]+" --purge")
}

// PurgePartStays explains that a purged image is deleted, except for the manifests that published refs need.
func PurgePartStays(refs []string) *treev1.Trouble {
	return New(causePurge, "the image is deleted, except for the manifests that these have, too: "+phrase.List(refs, 5),
		"if those manifests must go too, purge each of them: fanoutctl unpublish "+refs[0]+" --purge")
}

// PurgeReferenced explains that an index, which the agent can't find, keeps a manifest of a purged image.
func PurgeReferenced(repo string) *treev1.Trouble {
	return New(causePurge, "the image or a part of it stays, since an index without a tag names it",
		"delete the artifacts without a tag of "+repo+" in the site's registry")
}

// PurgeIgnored explains that a registry accepts a deletion, and does not carry it out.
func PurgeIgnored() *treev1.Trouble {
	return New(causePurge, "the registry still serves a manifest that it has deleted",
		"clear the cache of the registry, or of a proxy in front of it")
}

// PurgeUnknown explains that a site only deletes the tag of a purge.
func PurgeUnknown(site string) *treev1.Trouble {
	return New(CauseOlder, "the image stays, since the agent there, or one above it, is too old to purge",
		"upgrade the agent of "+site+", and those above it")
}

// Shadow explains a tag that a site in shadow mode leaves as it is.
func Shadow(would, why string) *treev1.Trouble {
	return New(causeShadow, "the site is in shadow mode; otherwise it "+would+": "+why,
		"when all is as you want it, take the repositories over with 'fanoutctl harbor cutover'")
}

// IsShadow reports whether a tag is left as it is because of the shadow mode.
func IsShadow(t *treev1.Trouble) bool { return t.GetExactCause() == causeShadow }

// DifferenceAccepted explains a change in a registry that the settings accept.
func DifferenceAccepted() *treev1.Trouble {
	return New(CauseAccepted, "the tag was changed there, and drift is set to accept",
		"set drift to repair in the Group document for the group, or, if the configuration of its agents sets it, change that and restart them")
}

// SignatureHeld explains a signature that a registry has collected with its image.
func SignatureHeld() *treev1.Trouble {
	return New(CauseAccepted, "the signature was deleted with its image, and comes back with it", "")
}

// Held explains why a group does not show the newest release of a record yet.
func Held(raw *catalogv1.Record) *treev1.Trouble {
	id := raw.GetReleases()[len(raw.GetReleases())-1].GetRollout()
	if id == "" {
		return New(causePromotion, "it has not been promoted yet, or it was rolled back; its content is there",
			"run fanoutctl why at an agent of headquarters, which knows more")
	}
	return New(CauseWave, "it waits for a wave of rollout "+id+"; its content is there",
		"run fanoutctl rollout show "+id+" to see what the rollout waits for")
}

// Advice says how the newest release of a record comes to the groups that did not get it.
type Advice struct {
	Text string
	// Promotes means that Text advises to promote the same image again.
	Promotes bool
}

// missed returns the problem of a group that a rollout will not reach.
func missed(summary string, a Advice) *treev1.Trouble {
	t := New(CauseWave, summary, a.Text)
	t.Promotes = a.Promotes
	return t
}

// NoWave explains, at headquarters, why a group does not show the newest release of a record: the plan leaves it out. again is
// how the release comes to the group.
func NoWave(r *catalogv1.Rollout, again Advice) *treev1.Trouble {
	again.Text = "add the group to a wave of the plan, then " + again.Text
	return missed(fmt.Sprintf("its group is in no wave of rollout %s; its content is there", r.GetId()), again)
}

// LeftOut explains, at headquarters, why a group does not show the newest release of a record: it was skipped or failed, and
// the rollout went on.
func LeftOut(r *catalogv1.Rollout, g *catalogv1.RolloutGroup, again func() Advice) *treev1.Trouble {
	summary := fmt.Sprintf("rollout %s left out its group; its content is there", r.GetId())
	if g.GetReason() != "" {
		summary = fmt.Sprintf("rollout %s left out its group: %s; its content is there", r.GetId(), g.GetReason())
	}
	if !catalog.Ended(r) && g.GetWave() >= r.GetWave() {
		return New(CauseWave, summary, fmt.Sprintf("run fanoutctl rollout retry %s %s", r.GetId(), g.GetGroup()))
	}
	return missed(summary, again())
}

// Behind explains, at headquarters, why a group does not show the newest release of a record: another rollout, which took over a
// part of this one, comes first.
func Behind(r, first *catalogv1.Rollout) *treev1.Trouble {
	return New(CauseWave, fmt.Sprintf("it waits for rollout %s, which took over a part of rollout %s, and is %s; its content is there",
		first.GetId(), r.GetId(), first.GetPhase()), "run fanoutctl rollout show "+first.GetId()+" to see what the rollout waits for")
}

// WaveEnded explains, at headquarters, why a group does not show the newest release of a record: its rollout ended before
// the group's wave. r is nil if it is not stored whole any more.
func WaveEnded(id string, r *catalogv1.Rollout, again func() Advice) *treev1.Trouble {
	if r == nil {
		return missed(fmt.Sprintf("rollout %s ended before it got there; its content is there", id), again())
	}
	back := ""
	if !r.GetSettled() {
		back = ", or run fanoutctl rollout rollback " + r.GetId()
	}
	if catalog.RefusedBy(r) != nil {
		t := Undone(r)
		t.Mend += back
		return t
	}
	t := missed(fmt.Sprintf("rollout %s, which is %s, ended before it got there; its content is there", r.GetId(),
		r.GetPhase()), again())
	t.Mend += back
	return t
}

// Undone explains, at headquarters, that a group does not get the image of a rollout, since it was rolled back or refused by a gate.
func Undone(r *catalogv1.Rollout) *treev1.Trouble {
	return New(causeBack, "its newest image was "+catalog.DescribeFault(r), "push a fixed image and promote that")
}

// HeldFor explains, at headquarters, what a site waits for that gets an image only with a promotion. back is the rollout that
// was rolled back with the image, or whose gate refused it; nil: there is none. It returns other problems unchanged.
func HeldFor(t *treev1.Trouble, ref catalog.Ref, back *catalogv1.Rollout) *treev1.Trouble {
	promotes := Exact(t) == causePromotion || t.GetPromotes()
	switch {
	case back != nil && promotes:
		return Undone(back)
	case Exact(t) == causePromotion:
		return New(causePromotion, "it has not been promoted yet; its content is there", "run fanoutctl promote "+ref.String())
	}
	return t
}

// UnderRollout explains why a change at headquarters is not published: what happened to the ref, such as "pushed here".
func UnderRollout(what string) *treev1.Trouble {
	return New(causeRollout, "it was "+what+" while a rollout changes it", "wait for the end of the rollout")
}

// Frozen explains why a freeze keeps a tag as it is.
func Frozen(f *catalogv1.Freeze, until time.Time) *treev1.Trouble {
	return New(CauseFrozen, "its tag is frozen "+DescribeFreeze(f, until),
		fmt.Sprintf("to end the freeze sooner, run fanoutctl thaw %s at an agent of %[1]s or above it", f.GetGroup()))
}

// FrozenBack adds, at headquarters, how a frozen site loses an image that was rolled back. It returns other problems
// unchanged.
func FrozenBack(t *treev1.Trouble, back *catalogv1.Rollout) *treev1.Trouble {
	undone := catalog.UndoneOf(back)
	if t.GetCause() != CauseFrozen || undone == nil || undone.GetFrozen() != nil {
		return t
	}
	return New(CauseFrozen, t.GetSummary()+"; the site keeps an image that was "+catalog.DescribeUndone(undone),
		fmt.Sprintf("to take it back there, too, run fanoutctl rollout rollback %s --frozen", back.GetId()))
}

// DescribeFrozen describes the freeze of a group with its exceptions.
func DescribeFrozen(f *catalogv1.Freeze) string {
	text := "frozen " + DescribeFreeze(f, f.GetUntil().AsTime())
	for i, x := range f.GetExceptions() {
		if i == 0 {
			text += ", except for images that were rolled back: "
		} else {
			text += ", "
		}
		text += "rollout " + x.GetRollout() + " by " + x.GetBy()
		if x.GetReason() != "" {
			text += " (" + x.GetReason() + ")"
		}
	}
	return text
}

// DescribeFreeze returns in which group something was frozen, by whom, until when and why.
func DescribeFreeze(f *catalogv1.Freeze, until time.Time) string {
	text := "in " + f.GetGroup()
	if f.GetBy() != "" {
		text += " by " + f.GetBy()
	}
	text += " until " + until.UTC().Format(time.RFC3339)
	if f.GetReason() != "" {
		text += " (" + f.GetReason() + ")"
	}
	return text
}

// MovesTogether explains why a tag waits for other refs of its rollout.
func MovesTogether() *treev1.Trouble {
	return New(causeTogether, "its tag changes together with other refs of the rollout, which are not ready there",
		"run fanoutctl why for the other refs of the rollout")
}

// SharedStorage explains why a site leaves a delivery to another one.
func SharedStorage(deliverer string) *treev1.Trouble {
	t := New(causeShared, deliverer+" delivers to the storage that this site shares with it", "")
	t.Deliverer = deliverer
	return t
}

// Witness explains why nothing is delivered to a witness.
func Witness() *treev1.Trouble {
	return New(causeWitness, "it is a witness: it has no registry", "")
}

// DeletionWaits explains why a ref that is gone from a registry of headquarters still exists elsewhere.
func DeletionWaits(ref catalog.Ref) *treev1.Trouble {
	return New(causeDeletion, "it disappeared from that registry with many others, and the deletion waits for approval",
		fmt.Sprintf("run fanoutctl deletions restore %s to get it back, or fanoutctl deletions allow %s to delete "+
			"it everywhere", ref, ref))
}

// SubscriptionWaits explains why a changed subscription waits. It returns nil if nothing would be lost.
func SubscriptionWaits(l *desired.Loss) *treev1.Trouble {
	var summary string
	switch {
	case l == nil:
		return nil
	case len(l.Emptied) > 0:
		summary = fmt.Sprintf("the changed subscription waits for approval, because it would remove all tags of "+
			"repositories such as %s", strings.Join(l.Emptied, ", "))
	case l.Tags > 0:
		summary = fmt.Sprintf("the changed subscription waits for approval, because it would remove %d tags, which is "+
			"more than half of all", l.Tags)
	default:
		summary = fmt.Sprintf("the changed subscription waits for approval, because it would remove the live release %s",
			l.Live)
	}
	if l.Central {
		return New(CauseSubscription, summary, fmt.Sprintf("correct the Group documents and apply them again, or allow the "+
			"change with fanoutctl apply --allow-removals or with fanoutctl deletions allow --group %s; until then the "+
			"earlier values apply", l.Group))
	}
	return New(CauseSubscription, summary, fmt.Sprintf("correct subscribe.tags and subscribe.keep at all members and "+
		"restart them, or allow the change with fanoutctl deletions allow --group %s; until then the earlier values apply",
		l.Group))
}

// Withheld explains why nothing new reaches a group that is attached to a parent.
func Withheld(parent string) *treev1.Trouble {
	return New(CauseWithheld, parent+" passes on nothing new that headquarters signed",
		"check the agents of "+parent+", trust.key at headquarters, and the clocks")
}

// Cloned is the problem of a site that two agents claim to be. reason names them.
func Cloned(reason string) *treev1.Trouble {
	return New(CauseCloned, reason, "stop the agent that is the copy; if it should be another site, "+
		"let it join under a new name with an empty dataDir")
}

// OtherHistory is the problem of a group whose catalog is not in the history of the one here.
func OtherHistory(group string) *treev1.Trouble {
	return New(CauseForeign,
		group+" has the catalog of another history, so it is not known here what its sites show",
		"if this is the right headquarters, run fanoutctl epoch accept at an agent of "+group+"; see docs/operations.md")
}

// LogNeeded is the problem of a member whose raft log is damaged, and can't be had again.
func LogNeeded(site string) *treev1.Trouble {
	return New(CauseLogDamaged, "the raft log of "+site+" is damaged, and its group can't do without it",
		"follow the section 'Damaged files' of docs/operations.md")
}

// NewerData is the problem of an agent that has found data of a newer version.
func NewerData(site string) *treev1.Trouble {
	return New(CauseNewerData, site+" has data of a newer version; upgrade its agent",
		"install the newer version, or follow the section 'Go back to an earlier version' of docs/upgrade.md")
}

// StateDiffers is the problem of a member whose catalog differs from that of the others.
func StateDiffers(site string) *treev1.Trouble {
	return New(CauseStateDiffers, "the state of "+site+" differs from that of the other members",
		"stop the agent of "+site+", move 'raft' and 'store' out of its dataDir, and start it again")
}

// Clock is the problem of a site that does not believe its clock.
func Clock(site string, d *clock.Doubt) *treev1.Trouble {
	offset := d.Offset
	if d.RefutedBy != "" {
		offset = d.Difference
	}
	by, sign := offset.Abs().Round(time.Minute), "+"
	if by > 72*time.Hour {
		by = by.Round(24 * time.Hour)
	}
	if offset < 0 {
		sign = "-"
	}
	if d.Blamed {
		return New(causeClock, fmt.Sprintf("the clock of %s is wrong by %s, compared with that of %s", site, sign+wording.Days(by), d.RefutedBy),
			fmt.Sprintf("synchronise the clock of %s with NTP; if it is right, run fanoutctl clock accept there, and check that of %s",
				site, d.RefutedBy))
	}
	if d.RefutedBy != "" {
		return New(causeClock, fmt.Sprintf("the clocks of %s and %s differ by %s, and either may be wrong", site, d.RefutedBy, wording.Days(by)),
			fmt.Sprintf("check the date at %s and at %s: synchronise the wrong clock with NTP, and then run fanoutctl clock accept there",
				site, d.RefutedBy))
	}
	return New(causeClock, fmt.Sprintf("the clock of %s differs by %s from the last time that it knew, and no other agent has confirmed it",
		site, sign+wording.Days(by)), "check the date at "+site+": correct it if it is wrong, and run fanoutctl clock accept there if it is right")
}
