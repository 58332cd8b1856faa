package lost

import (
	"cmp"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/feature"
	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// This file keeps the candidates of undecided tags.

// canBeUndecided reports whether a person could promote the tag. That excludes pins, signatures and expired tags, and a tag
// that was purged since the restore. An earlier purge is no obstacle, since the usual fix for a leak is a push to the same tag.
func (n *newest) canBeUndecided(snap *catalog.Snapshot) bool {
	if snap.Level() < feature.UndecidedTags || !catalog.IsRelease(n.record.GetTag()) {
		return false
	}
	current, _ := snap.Get(catalog.RefOf(n.record))
	isExpiredBase := n.record.GetDeleted() && n.record.GetLifecycle().GetExpiredAt() != nil
	hasExpired := catalog.Optional(n.record) || isExpiredBase
	isPurgedSince := catalog.IsPurge(current) && isDecidedAnew(recovery.HistoryOf(snap), current)
	return !hasExpired && !isPurgedSince
}

// continuesRollout reports whether the groups only are further in a rollout that headquarters still runs.
func (n *newest) continuesRollout(snap *catalog.Snapshot, shown []*treev1.ShownImage) bool {
	ref := catalog.RefOf(n.record)
	top := recovery.LastRollout(n.record)
	if top == nil || snap.ActiveRollout(ref).GetId() != top.GetRollout() {
		return false
	}
	current, _ := snap.Get(ref)
	isRelease := func(image *treev1.ShownImage) bool { return image.GetDigest() == top.GetTarget().GetDigest() }
	return !differs(current, slices.DeleteFunc(slices.Clone(shown), isRelease))
}

// addReached returns the change that gives the image of a restored rollout to the groups that it has reached after the
// backup. Without it, a city that was away would get the image that the rollout has replaced there. A group counts even
// if it had that image before, since the rollout also keeps the image from subscribe.keep. The result is nil if there are
// no such groups.
func (n *newest) addReached(snap *catalog.Snapshot) *catalogv1.TakeBack {
	ref := catalog.RefOf(n.record)
	last := recovery.LastRollout(n.record)
	if last == nil || snap.ActiveRollout(ref).GetId() != last.GetRollout() || snap.Level() < feature.RecoverWaves {
		return nil
	}

	current, _ := snap.Get(ref)
	isNamed := func(group string) bool { return isNamedBy(current, last.GetRollout(), group) }
	reached := slices.DeleteFunc(slices.Clone(n.releasedTo[last.GetRollout()]), isNamed)
	if len(reached) == 0 {
		return nil
	}

	decided := n.laterDecision(recovery.HistoryOf(snap), current, last.GetTarget().GetDigest())
	return &catalogv1.TakeBack{Record: current, Decided: decided, Reached: reached}
}

// candidates adds what some groups show to earlier candidates. The image of the last rollout is one even without a group,
// since a group that has not answered may have it. It comes last.
func (n *newest) candidates(earlier []*catalogv1.Release, shown []*treev1.ShownImage) []*catalogv1.Release {
	byDigest := map[string]*catalogv1.Release{}
	for _, l := range earlier {
		byDigest[l.GetTarget().GetDigest()] = proto.CloneOf(l)
	}

	lastReleased := recovery.LastRollout(n.record).GetTarget().GetDigest()
	if lastReleased != "" && len(earlier) == 0 {
		shown = append(slices.Clone(shown), &treev1.ShownImage{Digest: lastReleased})
	}

	// A group moves from its earlier candidate to the one that it shows.
	for _, image := range shown {
		for _, l := range byDigest {
			l.Groups = slices.DeleteFunc(l.Groups, func(group string) bool { return slices.Contains(image.Groups, group) })
		}

		target := imageOf(n.record, image.Digest)
		l := cmp.Or(byDigest[image.Digest], &catalogv1.Release{
			Target:    target.Descriptor,
			Referrers: target.Referrers,
			Rollout:   recovery.CandidateID(catalog.RefOf(n.record).String()),
		})
		l.Groups = slices.Sorted(slices.Values(slices.Concat(l.Groups, image.Groups)))
		byDigest[image.Digest] = l
	}

	var list []*catalogv1.Release
	for _, digest := range slices.Sorted(maps.Keys(byDigest)) {
		if digest == lastReleased {
			list = append(list, byDigest[digest])
		} else {
			list = slices.Insert(list, 0, byDigest[digest])
		}
	}
	return list
}

func (n *newest) keepUndecided(candidates, push []*catalogv1.Release) *catalogv1.TakeBack {
	rec := proto.CloneOf(n.record)
	rec.Releases = slices.Concat(candidates, push)
	rec.Signature = nil
	rec.Deleted = true
	return &catalogv1.TakeBack{Record: rec, Decided: n.decision(""), Undecided: true}
}

// lastPush returns the staged push of a record, unless a rollout may have replaced it at headquarters.
func lastPush(rec *catalogv1.Record, headquarters string) (push []*catalogv1.Release) {
	for _, l := range rec.GetReleases() {
		switch {
		case l.GetRollout() == "":
			push = []*catalogv1.Release{{Target: l.Target, Referrers: l.Referrers, Groups: []string{headquarters}}}
		case len(push) > 0 && l.GetTarget().GetDigest() != push[0].GetTarget().GetDigest():
			push = nil
		}
	}
	return push
}

// isDecidedAnew reports whether somebody has chosen an image for the groups since the restore.
func isDecidedAnew(history recovery.History, rec *catalogv1.Record) bool {
	without := proto.CloneOf(rec)
	without.Releases = slices.DeleteFunc(without.Releases, recovery.IsCandidate)
	return lastDecision(history, without).GetEpoch() == history.Epoch
}

func candidatesOf(rec *catalogv1.Record) []*catalogv1.Release {
	if !recovery.IsUndecided(rec) {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(rec.GetReleases()), func(l *catalogv1.Release) bool { return !recovery.IsCandidate(l) })
}

func imageOf(rec *catalogv1.Record, digest string) catalog.Target {
	for _, image := range catalog.Content(rec) {
		if image.Descriptor.GetDigest() == digest {
			return image
		}
	}
	return catalog.Target{}
}

func hasImage(rec *catalogv1.Record, digest string) bool {
	return digest == "" || imageOf(rec, digest).Descriptor != nil
}

// Describe returns the choices for an undecided record, the newest first.
func Describe(snap *catalog.Snapshot, rec *catalogv1.Record) *treev1.NewerRef {
	policy := snap.PolicyFor(rec.GetRepository())
	out := &treev1.NewerRef{
		Ref:           catalog.RefOf(rec).String(),
		Plan:          policy.GetPlan(),
		NeedsApproval: policy.GetApproval() == catalog.ApprovalRequired,
	}
	for _, l := range slices.Backward(rec.GetReleases()) {
		if recovery.IsCandidate(l) {
			out.Images = append(out.Images, &treev1.ShownImage{Digest: l.GetTarget().GetDigest(), Groups: l.GetGroups()})
		}
	}
	// In a conflict, the image that was chosen since the restore is a choice, too.
	history := recovery.HistoryOf(snap)
	current, _ := snap.Get(catalog.RefOf(rec))
	if base := catalog.TagDigest(current); base != "" && !history.IsRestored(current, base) {
		out.Images = append(out.Images, &treev1.ShownImage{Digest: base})
	}
	return out
}
