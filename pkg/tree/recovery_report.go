package tree

import (
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree/internal/lost"
	"github.com/fanout-io/fanout/pkg/tree/internal/message"
)

// This file builds the report of a restore: what finishing it takes back, and what still needs a person.

const (
	// maxReportedRefs limits each list of refs in a report.
	maxReportedRefs = 200
	// maxSuccession limits the succession that a child may report, so that the next number can't overflow.
	maxSuccession = 1 << 20
)

// planFinish returns a report of what finishing the restore would do, and the changes that must be committed
// before it is finished. groups are the expected groups, and headquarters is the path of this group.
func (a *recoveryAnswers) planFinish(
	snap *catalog.Snapshot, groups []*catalogv1.Group, headquarters string,
) (*treev1.RecoveryReport, []*catalogv1.Change) {
	report := &treev1.RecoveryReport{
		Missing:    a.missingGroups(groups, headquarters),
		Succession: snap.Recovery().GetSuccession() + 1,
	}

	a.mu.Lock()
	defer a.mu.Unlock()

	a.reportAnswers(report)
	tree := lost.Tree{Headquarters: headquarters, Groups: groups, Absent: report.Missing}
	takenBack, undecided := a.records.Decide(snap, tree)
	changes := takeBackChanges(takenBack)
	reportRefs(report, takenBack, undecided)
	report.LostBudgets = a.lostBudgets(snap)

	// Take back the freeze of headquarters, if the groups have one that ends later than the restored one.
	freeze := a.commonFreeze()
	endsLater := freeze.GetUntil().AsTime().After(snap.Freeze().GetUntil().AsTime())
	if freeze.GetGroup() == headquarters && endsLater {
		report.Settings = append(report.Settings, "the freeze of "+headquarters)
		changes = append(changes, &catalogv1.Change{
			Kind: &catalogv1.Change_SetFreeze{SetFreeze: &catalogv1.SetFreeze{Freeze: freeze}},
		})
	}
	return report, changes
}

// reportAnswers adds to a report which groups have answered, and which rivals they follow. The caller must hold
// a.mu.
func (a *recoveryAnswers) reportAnswers(report *treev1.RecoveryReport) {
	report.Answered = slices.Sorted(maps.Keys(a.byGroup))
	report.Unverified = a.unverified
	for _, group := range report.Answered {
		answer := a.byGroup[group]
		if rival := answer.GetRival(); rival != "" && !slices.Contains(report.Rivals, rival) {
			report.Rivals = append(report.Rivals, rival)
		}
		// The new succession must be higher than that of any headquarters that a group has followed.
		followed := min(answer.GetSuccession(), maxSuccession)
		report.Succession = max(report.Succession, followed+1)
	}
}

// reportRefs adds to a report the refs that are taken back, newest first, and the undecided refs. A ref is
// undecided if a person must choose its image, for example because the groups have different ones. The record
// of such a ref may be taken back too, but the report lists the ref only as undecided.
func reportRefs(report *treev1.RecoveryReport, takenBack []*catalogv1.TakeBack, undecided []*treev1.NewerRef) {
	for _, t := range slices.Backward(takenBack) {
		if t.GetUndecided() || len(t.GetReached()) > 0 {
			continue
		}
		report.TakenTotal++
		if len(report.Taken) < maxReportedRefs {
			report.Taken = append(report.Taken, describeTaken(t.GetRecord()))
		}
	}

	report.UndecidedTotal = uint32(len(undecided))
	report.Undecided = undecided[:min(len(undecided), maxReportedRefs)]
}

// describeTaken describes a record that is taken back, for the report. It lists the image that groups have by
// default, and then each staged image (Releases) with the groups that have it instead. A tombstone, the record
// of a ref that is deleted for all groups, has one entry with an empty digest.
func describeTaken(rec *catalogv1.Record) *treev1.NewerRef {
	out := &treev1.NewerRef{Ref: catalog.RefOf(rec).String()}
	if !rec.GetDeleted() || catalog.Tombstone(rec) {
		out.Images = append(out.Images, &treev1.ShownImage{Digest: catalog.TagDigest(rec)})
	}
	for _, staged := range rec.GetReleases() {
		out.Images = append(out.Images, &treev1.ShownImage{
			Digest: staged.GetTarget().GetDigest(),
			Groups: staged.GetGroups(),
		})
	}
	return out
}

// lostBudgets returns the names of the budgets that some group has, and that the restored catalog lacks or has
// with other values. The caller must hold a.mu.
func (a *recoveryAnswers) lostBudgets(snap *catalog.Snapshot) (names []string) {
	for _, answer := range a.byGroup {
		for _, b := range answer.GetBudgets() {
			isEqual := func(own *catalogv1.Budget) bool { return proto.Equal(own, b) }
			isKept := slices.ContainsFunc(snap.Budgets(), isEqual)
			if !isKept && message.ValidText(b.GetName()) {
				names = append(names, b.GetName())
			}
		}
	}

	names = slices.Compact(slices.Sorted(slices.Values(names)))
	return names[:min(len(names), maxReportedRefs)]
}

// commonFreeze returns the freeze of headquarters that all answers report, or nil if they disagree. A freeze
// is not signed, so it is trusted only if all groups agree. The caller must hold a.mu.
func (a *recoveryAnswers) commonFreeze() (freeze *catalogv1.Freeze) {
	for _, answer := range a.byGroup {
		reported := answer.GetFreeze()
		if reported == nil {
			return nil
		}
		if freeze == nil {
			freeze = reported
		}
		if !proto.Equal(freeze, reported) {
			return nil
		}
	}
	return freeze
}

// addBlockers adds to a report what still needs a person, even when the restore is finished. Examples are
// repositories whose pushes wait for a policy, undecided refs, and groups that can't follow by themselves.
func (l *leadership) addBlockers(report *treev1.RecoveryReport) {
	snap := l.node.Catalog()
	report.Succession = max(report.GetSuccession(), snap.Recovery().GetSuccession())
	report.Held = snap.AwaitingPolicy()
	// Merged names the kinds of settings that were newer in the groups, and are already taken back.
	report.Settings = append(report.Settings, snap.Access().GetMerged()...)
	if report.GetFinished() && snap.Level() >= feature.UndecidedTags {
		listUndecided(report, snap)
	}
	l.addBlockedGroups(report, snap)
}

// addBlockedGroups adds to a report the groups that can't follow the new epoch by themselves. It also removes
// the groups that already follow it from the missing ones.
func (l *leadership) addBlockedGroups(report *treev1.RecoveryReport, snap *catalog.Snapshot) {
	canSign := l.node.trust.signingKey(snap) != nil
	for _, g := range l.node.Health().Groups {
		epoch := g.GetPosition().GetEpoch()

		// A group that has the new epoch is no longer missing. It may have answered after the restore was finished.
		if report.GetFinished() && epoch == snap.Position().GetEpoch() {
			report.Missing = slices.DeleteFunc(report.Missing, func(group string) bool { return group == g.GetGroup() })
		}

		// Only a group below that has a foreign epoch may need help to follow.
		if g.GetGroup() == l.node.cfg.Group || epoch == "" || !snap.Foreign(g.GetPosition()) {
			continue
		}

		// FollowsSuccessors is absent if the group's agents are too old to follow by themselves, and false if
		// the group has no root key with which to verify this headquarters.
		switch {
		case g.FollowsSuccessors == nil:
			report.TooOld = append(report.TooOld, g.GetGroup())
		case !g.GetFollowsSuccessors() || !canSign:
			report.Unsigned = append(report.Unsigned, g.GetGroup())
		}
	}
}

// listUndecided updates the undecided refs of a report, so that it lists the refs that still wait for a
// person. These are the refs whose restored rollout is paused, and the records that the catalog marks as
// undecided.
func listUndecided(report *treev1.RecoveryReport, snap *catalog.Snapshot) {
	refs := slices.DeleteFunc(report.Undecided, func(ref *treev1.NewerRef) bool {
		return snap.Rollout(ref.GetRollout()).GetPhase() != catalog.RolloutPaused
	})
	for _, rec := range snap.Undecided() {
		refs = append(refs, lost.Describe(snap, rec))
	}

	report.Undecided = refs[:min(len(refs), maxReportedRefs)]
	report.UndecidedTotal = uint32(len(refs))
}
