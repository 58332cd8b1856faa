package lost

import (
	"cmp"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/feature"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// This file keeps the candidates of undecided tags, and adds the answers that arrive after the end of the restore.

// canBeUndecided reports whether a person could promote the tag. That excludes pins, signatures and expired tags, and a tag
// that was purged since the restore. An earlier purge is no obstacle, since the usual fix for a leak is a push to the same tag.
func (n *newest) canBeUndecided(snap *catalog.Snapshot) bool {
	if snap.Level() < feature.UndecidedTags || !catalog.IsRelease(n.record.GetTag()) {
		return false
	}
	current, _ := snap.Get(catalog.RefOf(n.record))
	hasExpired := catalog.Optional(n.record) || n.record.GetDeleted() && n.record.GetLifecycle().GetExpiredAt() != nil
	isPurgedSince := catalog.IsPurge(current) && isDecidedAnew(recovery.HistoryOf(snap), current)
	return !hasExpired && !isPurgedSince
}

// continuesRollout reports whether the groups only are further in a rollout that headquarters still runs.
func (n *newest) continuesRollout(snap *catalog.Snapshot, shown []*treev1.ShownImage) bool {
	ref, top := catalog.RefOf(n.record), recovery.LastRollout(n.record)
	if top == nil || snap.ActiveRollout(ref).GetId() != top.GetRollout() {
		return false
	}
	current, _ := snap.Get(ref)
	isRelease := func(image *treev1.ShownImage) bool { return image.GetDigest() == top.GetTarget().GetDigest() }
	return !differs(current, slices.DeleteFunc(slices.Clone(shown), isRelease))
}

// addReached returns the change that gives the image of a restored rollout to the groups that it has reached after the
// backup. Without it, a city that was away would get the image that the rollout has replaced there. The result is nil
// if there are no such groups.
func (n *newest) addReached(snap *catalog.Snapshot) *catalogv1.TakeBack {
	ref := catalog.RefOf(n.record)
	last := recovery.LastRollout(n.record)
	if last == nil || snap.ActiveRollout(ref).GetId() != last.GetRollout() || snap.Level() < feature.RecoverWaves {
		return nil
	}

	current, _ := snap.Get(ref)
	release := last.GetTarget().GetDigest()
	hasRelease := func(group string) bool { return catalog.ShownBy(current, group) == release }
	reached := slices.DeleteFunc(slices.Clone(n.releasedTo[last.GetRollout()]), hasRelease)
	if len(reached) == 0 {
		return nil
	}

	// Another child may have returned a later record, or a person has resumed the rollout.
	history := recovery.HistoryOf(snap)
	decisions := []*catalogv1.Decision{n.decision(release), history.DecisionFor(current, release)}
	return &catalogv1.TakeBack{Record: current, Decided: slices.MaxFunc(decisions, history.Compare), Reached: reached}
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
	for _, image := range shown {
		for _, l := range byDigest {
			l.Groups = slices.DeleteFunc(l.Groups, func(group string) bool { return slices.Contains(image.Groups, group) })
		}
		target := imageOf(n.record, image.Digest)
		l := cmp.Or(byDigest[image.Digest], &catalogv1.Release{
			Target: target.Descriptor, Referrers: target.Referrers, Rollout: recovery.CandidateID(catalog.RefOf(n.record).String())})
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
	rec.Releases, rec.Signature, rec.Deleted = slices.Concat(candidates, push), nil, true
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

// DecideLate returns the changes for the records that one child has returned after the end of the restore.
func (r Records) DecideLate(snap *catalog.Snapshot, tree Tree) []*catalogv1.TakeBack {
	unknown := Records{byRef: map[catalog.Ref]*newest{}, reached: r.reached}
	var changes []*catalogv1.TakeBack
	for _, ref := range slices.SortedFunc(maps.Keys(r.byRef), catalog.Ref.Compare) {
		n := r.byRef[ref]
		current, known := snap.Get(ref)
		if !known { // it can replace nothing
			unknown.byRef[ref] = n
			continue
		}
		change := n.answerLate(snap, current, tree, r.earlierImages(snap, n))
		if change != nil && !r.bringsPurged(snap, n, change) {
			change.Expect = current.GetRevision()
			changes = append(changes, change)
		}
	}
	added, _ := unknown.Decide(snap, tree)
	return append(added, changes...)
}

// answerLate adds the child's groups to the candidates of a tag, and settles it if all groups then agree. It moves no other
// group. Such a group may show the backup's image because of a later rollback, and no longer knows that. earlier is the result of
// earlierImages.
func (n *newest) answerLate(
	snap *catalog.Snapshot, current *catalogv1.Record, tree Tree, earlier []*treev1.ShownImage,
) *catalogv1.TakeBack {
	groups := n.subscribers(tree)
	if catalog.IsPin(current) {
		return n.widenPin(recovery.HistoryOf(snap), current, groups)
	}
	shown := n.newsFor(snap, current, groups)
	if len(shown) == 0 {
		history := recovery.HistoryOf(snap)
		return cmp.Or(n.addReached(snap), n.addPromotion(history, current), n.confirm(history, current))
	}
	if n.continuesRollout(snap, shown) {
		return n.addReached(snap)
	}
	if !n.canBeUndecided(snap) {
		return nil
	}
	history := recovery.HistoryOf(snap)
	candidates, push := n.candidates(candidatesOf(current), slices.Concat(shown, earlier)), lastPush(current, tree.Headquarters)
	if isDecidedAnew(history, current) { // a conflict
		return n.keepUndecided(candidates, push)
	}
	for _, l := range candidates {
		lacksGroup := func(g *catalogv1.Group) bool { return !slices.Contains(l.Groups, g.GetPath()) }
		if slices.ContainsFunc(groups, lacksGroup) {
			continue
		}
		digest := l.GetTarget().GetDigest()
		change := n.takeBack(history, digest, []string{tree.Headquarters})
		if len(push) > 0 && push[0].GetTarget().GetDigest() != digest {
			change.Record.Releases = push
		}
		return change
	}
	return n.keepUndecided(candidates, push)
}

// addPromotion takes back a promotion that has moved no tag, such as that of a version to its own tag. It still keeps the image
// from subscribe.keep. addPromotion returns nil if the child knows of no such promotion that the record lacks.
func (n *newest) addPromotion(history recovery.History, current *catalogv1.Record) *catalogv1.TakeBack {
	digest := catalog.TagDigest(current)
	hasSameImage := catalog.TagDigest(n.record) == digest && hasOnlyImage(n.record, digest)
	wasPromoted := len(current.GetReleases()) > 0 || current.GetLifecycle().GetPromotedAt() != nil
	if !hasSameImage || wasPromoted || n.record.GetLifecycle().GetPromotedAt() == nil {
		return nil
	}
	promotion := flatten(n.record, digest, nil).GetLifecycle()
	rec := proto.CloneOf(current)
	rec.Lifecycle = cmp.Or(rec.Lifecycle, &catalogv1.Lifecycle{})
	rec.Lifecycle.PromotedAt, rec.Lifecycle.PromotedForAllAt = promotion.PromotedAt, promotion.PromotedForAllAt
	return &catalogv1.TakeBack{Record: rec, Decided: history.DecisionFor(current, digest)}
}

// confirm notes that an image was chosen again after the backup. The older purge that another child returns later
// must not remove it. confirm returns nil unless the record is newer, and both records have only that image.
func (n *newest) confirm(history recovery.History, current *catalogv1.Record) *catalogv1.TakeBack {
	digest := catalog.TagDigest(current)
	hasRollouts := NamesGroups(n.record) || NamesGroups(current)
	if digest == "" || digest != catalog.TagDigest(n.record) || hasRollouts {
		return nil
	}

	decided := n.decision(digest)
	if history.Compare(decided, history.DecisionFor(current, digest)) <= 0 {
		return nil
	}
	return &catalogv1.TakeBack{Record: current, Decided: decided}
}

// widenPin adds the child's groups that have a pin in a staged repository to its record. It returns nil if none is missing.
func (n *newest) widenPin(history recovery.History, current *catalogv1.Record, groups []*catalogv1.Group) *catalogv1.TakeBack {
	var missing []string
	for _, g := range groups {
		path := g.GetPath()
		hasPin := grouppath.Within(path, n.children[0]) && catalog.ShownBy(n.record, path) != ""
		if hasPin && catalog.ShownBy(current, path) == "" {
			missing = append(missing, path)
		}
	}
	if len(missing) == 0 {
		return nil
	}
	rec := proto.CloneOf(current)
	release := rec.Releases[0] // a pin that leaves out a group has one
	release.Groups = slices.Sorted(slices.Values(slices.Concat(release.Groups, missing)))
	return &catalogv1.TakeBack{Record: rec, Decided: history.DecisionFor(current, "")}
}

// newsFor returns what the child's groups show, if that changes the record at headquarters.
func (n *newest) newsFor(snap *catalog.Snapshot, current *catalogv1.Record, groups []*catalogv1.Group) (shown []*treev1.ShownImage) {
	history := recovery.HistoryOf(snap)
	isNewer := history.Compare(lastDecision(history, current), ChangeOf(n.record)) < 0
	// The restore may have been finished a second time since the current image was pushed.
	ranBeside := n.wasChosenAfter(snap.Recovery().GetFinishedAt()) || n.wasChosenAfter(current.GetPublishedAt())
	isConflict := ranBeside && snap.ActiveRollout(catalog.RefOf(current)) == nil

	isNews := isNewer && n.mayChangeOthers(current, groups)
	for _, g := range groups {
		path := g.GetPath()
		if !grouppath.Within(path, n.children[0]) || recovery.IsUnknownAt(n.record, path) {
			continue
		}
		digest := catalog.ShownBy(n.record, path)
		if withdrawn := recovery.Find(current.GetLifecycle().GetWithdrawn(), digest); history.Compare(withdrawn, ChangeOf(n.record)) > 0 {
			continue // it was rolled back since the restore
		}
		isCandidate := slices.ContainsFunc(candidatesOf(current), func(l *catalogv1.Release) bool {
			return l.GetTarget().GetDigest() == digest
		})
		isUnheardOf := !hasImage(current, digest) && !slices.Contains(current.GetHistory(), digest)
		if isNewer || isCandidate || isConflict && isUnheardOf {
			shown = append(shown, &treev1.ShownImage{Digest: digest, Groups: []string{path}})
			isNews = isNews || recovery.IsUnknownAt(current, path) || catalog.ShownBy(current, path) != digest
		}
	}
	if !isNews {
		return nil
	}
	return shown
}

// mayChangeOthers reports whether the record may give the groups of other children another image than current does.
func (n *newest) mayChangeOthers(current *catalogv1.Record, groups []*catalogv1.Group) bool {
	hasOneImage := hasOnlyImage(n.record, catalog.TagDigest(n.record))
	if NamesGroups(n.record) && !hasOneImage {
		release := recovery.LastRollout(n.record).GetTarget().GetDigest()
		isRolledBack := recovery.Find(current.GetLifecycle().GetWithdrawn(), release) != nil
		return !hasSameRollout(current, n.record) && !isRolledBack
	}

	// Any other record is the same for all groups.
	differsAt := func(g *catalogv1.Group) bool {
		return catalog.ShownBy(current, g.GetPath()) != catalog.ShownBy(n.record, g.GetPath())
	}
	return slices.ContainsFunc(groups, differsAt)
}

// wasChosenAfter reports whether somebody has pushed or promoted at the old headquarters after a time, which may be nil.
func (n *newest) wasChosenAfter(t *timestamppb.Timestamp) bool {
	at := cmp.Or(n.record.GetPushedAt(), n.record.GetPublishedAt())
	if len(n.record.GetReleases()) > 0 {
		at = n.record.GetLifecycle().GetPromotedAt()
	}
	return t != nil && at.AsTime().After(t.AsTime())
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
		Ref: catalog.RefOf(rec).String(), Plan: policy.GetPlan(), NeedsApproval: policy.GetApproval() == catalog.ApprovalRequired,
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
