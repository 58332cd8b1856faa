package lost

import (
	"cmp"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// This file adds the answers that arrive after the end of the restore. Sites have followed the restored records by then,
// and people may have changed them.

// DecideLate returns the changes for the records that one child has returned after the end of the restore.
func (r Records) DecideLate(snap *catalog.Snapshot, tree Tree) []*catalogv1.TakeBack {
	unknown := r
	unknown.byRef = map[catalog.Ref]*newest{}

	var changes []*catalogv1.TakeBack
	for _, ref := range slices.SortedFunc(maps.Keys(r.byRef), catalog.Ref.Compare) {
		n := r.byRef[ref]
		current, known := snap.Get(ref)
		if !known { // it can replace nothing
			unknown.byRef[ref] = n
			continue
		}
		if r.isOutdated(snap, n, current) {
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

// isOutdated reports whether a group above the child has returned later changes, and has so given the child a candidate.
// A city that follows its fallback parent answers for itself, although it may be behind its province.
func (r Records) isOutdated(snap *catalog.Snapshot, n *newest, current *catalogv1.Record) bool {
	child := n.children[0]
	if !recovery.IsUndecided(current) || recovery.IsUnknownAt(current, child) {
		return false
	}

	history := recovery.HistoryOf(snap)
	for above := grouppath.Parent(child); above != ""; above = grouppath.Parent(above) {
		if history.Compare(r.reached[above], ChangeOf(n.record)) > 0 {
			return true
		}
	}
	return false
}

// answerLate adds the child's groups to the candidates of a tag, and settles it if all groups then agree. It moves no other
// group. Such a group may show the backup's image because of a later rollback, and no longer knows that. earlier is the result of
// earlierImages.
func (n *newest) answerLate(
	snap *catalog.Snapshot, current *catalogv1.Record, tree Tree, earlier []*treev1.ShownImage,
) *catalogv1.TakeBack {
	history := recovery.HistoryOf(snap)
	groups := n.subscribers(tree)
	if catalog.IsPin(current) {
		return n.widenPin(history, current, groups)
	}

	shown := n.newsFor(snap, current, groups)
	switch {
	case len(shown) == 0:
		return cmp.Or(n.addReached(snap), n.addPromotion(snap, current, groups), n.confirm(history, current))
	case n.continuesRollout(snap, shown):
		return n.addReached(snap)
	case !n.canBeUndecided(snap):
		return nil
	}

	// If somebody has chosen an image since the restore, the answer is a conflict, which no agreement settles.
	candidates := n.candidates(candidatesOf(current), slices.Concat(shown, earlier))
	push := lastPush(current, tree.Headquarters)
	agreed := commonCandidate(candidates, groups)
	if agreed == nil || isDecidedAnew(history, current) {
		return n.keepUndecided(candidates, push)
	}

	digest := agreed.GetTarget().GetDigest()
	change := n.takeBack(history, digest, []string{tree.Headquarters})
	mergePromotion(change.Record, current) // Another child may have returned a later record.
	if len(push) > 0 && push[0].GetTarget().GetDigest() != digest {
		change.Record.Releases = push
	}
	return change
}

// commonCandidate returns the candidate that names all groups, or nil.
func commonCandidate(candidates []*catalogv1.Release, groups []*catalogv1.Group) *catalogv1.Release {
	for _, candidate := range candidates {
		isLeftOut := func(g *catalogv1.Group) bool { return !slices.Contains(candidate.Groups, g.GetPath()) }
		if !slices.ContainsFunc(groups, isLeftOut) {
			return candidate
		}
	}
	return nil
}

// addPromotion takes back a promotion that has moved no tag, such as that of a version to its own tag. It still keeps the image
// from subscribe.keep. addPromotion returns nil if the child knows of no such promotion that the record lacks.
//
// The promotion returns without its rollout, so it counts for all groups, and it ends the rollouts of the record.
func (n *newest) addPromotion(snap *catalog.Snapshot, current *catalogv1.Record, groups []*catalogv1.Group) *catalogv1.TakeBack {
	digest := catalog.TagDigest(current)
	hasSameImage := catalog.TagDigest(n.record) == digest && hasOnlyImage(n.record, digest) && hasOnlyImage(current, digest)
	if !hasSameImage || !n.hasLostPromotion(current, groups) {
		return nil
	}

	// A rollout stays unless the child has seen its end. What people have decided since the restore stays, too.
	history := recovery.HistoryOf(snap)
	isActive := snap.ActiveRollout(catalog.RefOf(current)) != nil
	mayContinue := hasSameRollout(current, n.record) || isDecidedAnew(history, current)
	if isActive && mayContinue {
		return nil
	}
	if n.isRolledBackSince(history, current, digest) {
		return nil
	}

	rec := flatten(current, digest, nil)
	mergePromotion(rec, n.record)
	return &catalogv1.TakeBack{Record: rec, Decided: n.laterDecision(history, current, digest)}
}

// mergePromotion gives a flattened record the times of promotion of another record of its image, if those are later.
func mergePromotion(rec, other *catalogv1.Record) {
	promotion := flatten(other, catalog.TagDigest(rec), nil).GetLifecycle()
	if promotion.GetPromotedAt() == nil {
		return
	}

	rec.Lifecycle = cmp.Or(rec.Lifecycle, &catalogv1.Lifecycle{})
	rec.Lifecycle.PromotedAt = later(rec.Lifecycle.PromotedAt, promotion.PromotedAt)
	rec.Lifecycle.PromotedForAllAt = later(rec.Lifecycle.PromotedForAllAt, promotion.PromotedForAllAt)
}

// hasLostPromotion reports whether the record has the first promotion of its tag, or a later one than current for some group.
func (n *newest) hasLostPromotion(current *catalogv1.Record, groups []*catalogv1.Group) bool {
	if n.record.GetLifecycle().GetPromotedAt() == nil {
		return false
	}
	if current.GetLifecycle().GetPromotedAt() == nil {
		return true
	}

	return slices.ContainsFunc(groups, func(g *catalogv1.Group) bool {
		return catalog.ReleasedAt(n.record, g.GetPath()).After(catalog.ReleasedAt(current, g.GetPath()))
	})
}

// isRolledBackSince reports whether the restored headquarters has rolled back an image of the record.
func (n *newest) isRolledBackSince(history recovery.History, current *catalogv1.Record, digest string) bool {
	rollback := recovery.Find(current.GetLifecycle().GetWithdrawn(), digest)
	return history.Compare(rollback, ChangeOf(n.record)) > 0
}

// later returns the later of two times. Each may be nil, which is the earliest.
func later(a, b *timestamppb.Timestamp) *timestamppb.Timestamp {
	if b.AsTime().After(a.AsTime()) {
		return b
	}
	return a
}

// confirm notes that an image was chosen again after the backup, or that a tag was deleted again. What another child
// returns later from the time between must not undo that. confirm returns nil unless the record is newer, and both
// records have only that image, or both are deletions.
func (n *newest) confirm(history recovery.History, current *catalogv1.Record) *catalogv1.TakeBack {
	digest := catalog.TagDigest(current)
	hasRollouts := NamesGroups(n.record) || NamesGroups(current)
	repeatsImage := digest != "" && digest == catalog.TagDigest(n.record) && !hasRollouts
	// The date of a pin's record is that of its purge, which a later record does not repeat.
	isRefOfPin := catalog.PinnedDigest(current.GetTag()) != ""
	repeatsDeletion := catalog.Tombstone(current) && catalog.Tombstone(n.record) && !isRefOfPin
	if !repeatsImage && !repeatsDeletion {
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
		if n.isRolledBackSince(history, current, digest) {
			continue
		}

		isCandidate := slices.ContainsFunc(candidatesOf(current), func(l *catalogv1.Release) bool {
			return l.GetTarget().GetDigest() == digest
		})
		isUnheardOf := !hasImage(current, digest) && !slices.Contains(current.GetHistory(), digest)
		isRival := isConflict && isUnheardOf
		if !isNewer && !isCandidate && !isRival {
			continue
		}

		shown = append(shown, &treev1.ShownImage{Digest: digest, Groups: []string{path}})
		if recovery.IsUnknownAt(current, path) || catalog.ShownBy(current, path) != digest {
			isNews = true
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
		return !hasSameRollout(current, n.record) && !isRolledBack && !n.isFlattenedIn(current)
	}

	// Any other record is the same for all groups.
	differsAt := func(g *catalogv1.Group) bool {
		return catalog.ShownBy(current, g.GetPath()) != catalog.ShownBy(n.record, g.GetPath())
	}
	return slices.ContainsFunc(groups, differsAt)
}

// isFlattenedIn reports whether current has the last promotion of the record, but no longer its releases. All groups have
// then agreed on one image. A child repeats its answer if its connection ends before it has followed.
func (n *newest) isFlattenedIn(current *catalogv1.Record) bool {
	promotedAt := n.record.GetLifecycle().GetPromotedAt()
	hasPromotion := promotedAt != nil && !promotedAt.AsTime().After(current.GetLifecycle().GetPromotedAt().AsTime())
	return hasPromotion && !NamesGroups(current)
}

// wasChosenAfter reports whether somebody has pushed or promoted at the old headquarters after a time, which may be nil.
func (n *newest) wasChosenAfter(t *timestamppb.Timestamp) bool {
	at := cmp.Or(n.record.GetPushedAt(), n.record.GetPublishedAt())
	if len(n.record.GetReleases()) > 0 {
		at = n.record.GetLifecycle().GetPromotedAt()
	}
	return t != nil && at.AsTime().After(t.AsTime())
}
