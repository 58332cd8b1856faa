package catalog

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// This file explains to people what a rollback would do, or why it is refused. It changes nothing.

// HalfWay returns the IDs of the ended rollouts that a rollback of r leaves half done: some groups serve their
// images again, while other groups never had them. Such a rollout either did not succeed, or brought the
// images of r to some groups first.
func (s *Snapshot) HalfWay(r *catalogv1.Rollout) (ids []string) {
	s.rollouts.Scan(func(x *catalogv1.Rollout) bool {
		if x.Id == r.GetId() || !Ended(x) || x.Settled || UndoneOf(x) != nil || !wasCoveredBy(x, r.GetId()) {
			return true
		}
		same := slices.ContainsFunc(x.Items, func(it *catalogv1.RolloutItem) bool { return hasImage(r.Items, it) })
		missed := func(g *catalogv1.RolloutGroup) bool { return !keepsRelease(groupOf(x, g.Group)) }
		if (same || x.Phase != RolloutSucceeded) && slices.ContainsFunc(x.Groups, keepsRelease) &&
			slices.ContainsFunc(r.Groups, missed) {
			ids = append(ids, x.Id)
		}
		return true
	})
	return ids
}

// wasCoveredBy reports whether the rollout with the given ID covers refs of r, or did so until it was rolled
// back.
func wasCoveredBy(x *catalogv1.Rollout, id string) bool {
	return id != "" && (x.SupersededBy == id ||
		slices.ContainsFunc(x.Items, func(it *catalogv1.RolloutItem) bool { return it.SupersededBy == id }) ||
		slices.ContainsFunc(x.Steps, func(s *catalogv1.RolloutStep) bool { return TypedStep(s).ReturnedBy == id }))
}

// WhyFinal describes why a settled rollout, which may be archived, can't be rolled back, and what to do instead.
func (s *Snapshot) WhyFinal(r *catalogv1.Rollout) string { return s.whyFinal(r) }

func (s *state) whyFinal(rollout *catalogv1.Rollout) string {
	if len(rollout.Items) == 0 {
		return s.explainUnchanged(rollout)
	}

	// Compose the advice on what to do in place of a rollback.
	before, added, onlyRolledBack := s.servedBefore(rollout)
	instead := ""
	if len(before) > 0 {
		instead += "; promote what was shown before instead" + listSuffix(before)
	}
	if len(added) > 0 {
		instead += "; remove what was new with 'fanoutctl unpublish'" + listSuffix(added)
	}
	if instead == "" && onlyRolledBack {
		instead = "; promote a fixed image instead"
	}

	successorID := rollout.SupersededBy
	if successorID == "" && !rollout.Settled {
		successorID = rollout.Items[0].SupersededBy
	}
	successor := s.rollout(successorID)
	switch {
	case successor != nil && successor.Phase != RolloutRolledBack && !successor.Settled && len(before) == 0:
		return "rollout " + successorID + " took its place: roll that one back"
	case successor != nil && successor.Phase != RolloutRolledBack && !successor.Settled:
		return "rollout " + successorID + " took its place: roll that one back, or promote what was shown " +
			"before" + listSuffix(before)
	case !slices.ContainsFunc(rollout.Groups, func(g *catalogv1.RolloutGroup) bool { return g.Attempts > 0 }):
		return "it released nothing"
	case !s.clock.Before(rollout.Ended.AsTime().Add(s.holdTime())):
		return fmt.Sprintf("it ended more than %v ago%s", s.holdTime(), instead)
	}
	return "more releases or a push have followed, or it is one of more than " + fmt.Sprint(maxEnded) +
		" that ended" + instead
}

// servedBefore describes how to undo a rollout without a rollback. before lists, as "ref@digest", the image
// that most groups had for each ref before the rollout. added lists the refs that the rollout has created, and
// that can be removed.
//
// It ignores the rollout's own image, which headquarters may have served since its push. It also ignores the
// images that were rolled back. onlyRolledBack is true if a ref had only such images.
func (s *state) servedBefore(rollout *catalogv1.Rollout) (before, added []string, onlyRolledBack bool) {
	for i, item := range rollout.Items {
		groupsByDigest := map[string]int{}
		for _, g := range rollout.Groups {
			if d := g.Before[i]; d != "" && d != item.Target.GetDigest() {
				groupsByDigest[d]++
			}
		}
		hadOtherImage := len(groupsByDigest) > 0
		maps.DeleteFunc(groupsByDigest, func(d string, _ int) bool { return s.lastRollback(d) != nil })
		mostCommon := ""
		for d, n := range groupsByDigest {
			if mostCommon == "" || cmp.Or(cmp.Compare(n, groupsByDigest[mostCommon]), strings.Compare(mostCommon, d)) > 0 {
				mostCommon = d
			}
		}
		switch {
		case mostCommon != "":
			before = append(before, itemRef(item).String()+"@"+mostCommon)
		case hadOtherImage:
			onlyRolledBack = true
		case s.isOnlySource(rollout, i):
			added = append(added, itemRef(item).String())
		}
	}
	return before, added, onlyRolledBack
}

// lastToIntroduce returns the latest other rollout that introduced one of r's images, and that has ended and
// was not rolled back. It returns nil if there is none.
func (s *state) lastToIntroduce(r *catalogv1.Rollout) (last *catalogv1.Rollout) {
	s.rollouts.Scan(func(x *catalogv1.Rollout) bool {
		if x.Id != r.Id && Ended(x) && UndoneOf(x) == nil && (last == nil || x.Started.AsTime().After(last.Started.AsTime())) &&
			slices.ContainsFunc(slices.Concat(r.Items, r.Unchanged), func(u *catalogv1.RolloutItem) bool {
				it := itemOf(x, itemRef(u))
				return it != nil && !s.isCovered(it) && sameTarget(it.Target, u.Target) && introducesUncovered(x, u.Target.GetDigest())
			}) {
			last = x
		}
		return true
	})
	return last
}

// explainUnchanged describes why a rollout that changed nothing can't be rolled back, and how to go back
// instead.
func (s *state) explainUnchanged(r *catalogv1.Rollout) string {
	last := s.lastToIntroduce(r)
	if last != nil && !last.Settled {
		return fmt.Sprintf("it changed nothing: all groups had its images before; roll back %s instead", last.Id)
	}
	if last != nil {
		if before, _, _ := s.servedBefore(last); len(before) > 0 {
			return fmt.Sprintf("it changed nothing: all groups had its images before; promote what was shown before instead%s", listSuffix(before))
		}
	}
	return unchangedReason.Text
}

// isOnlySource reports whether the ref of r's item i exists only because of r: some group that lacked the ref
// before now serves the item's image, and no other rollout has that image. Otherwise another product may need
// the ref.
func (s *state) isOnlySource(r *catalogv1.Rollout, i int) bool {
	ref := itemRef(r.Items[i])
	digest := r.Items[i].Target.GetDigest()
	rec, _ := s.get(ref)
	if !slices.ContainsFunc(r.Groups, func(g *catalogv1.RolloutGroup) bool {
		return g.Before[i] == "" && servedDigest(rec, g.Group) == digest
	}) {
		return false
	}
	only := true
	s.rollouts.Scan(func(x *catalogv1.Rollout) bool {
		items := slices.Concat(x.Items, x.Unchanged)
		only = x.Id == r.Id || x.Phase == RolloutRolledBack || !slices.ContainsFunc(items, func(it *catalogv1.RolloutItem) bool {
			return itemRef(it) == ref && it.Target.GetDigest() == digest
		})
		return only
	})
	return only
}

// listSuffix returns a colon followed by the first few refs, for the end of a message.
func listSuffix(refs []string) string {
	const limit = 3
	if len(refs) > limit {
		return ": " + strings.Join(refs[:limit], " ") + " …"
	}
	return ": " + strings.Join(refs, " ")
}
