package desired

import (
	"slices"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// Frozen returns the freeze that now keeps the tag of a record unchanged at this site, and the time until
// which it does so. The freeze is nil if the tag is not frozen.
func (v *View) Frozen(rec *catalogv1.Record) (*catalogv1.Freeze, time.Time) {
	now := v.Env.Now()
	return catalog.FrozenBy(v.Catalog().Freezes(now), rec, now)
}

// RollbackDespiteFreezes reports whether a frozen tag must be rolled back despite its freezes. That is the
// case if a person has exempted a rollback from every freeze that applies to the tag. observed is the digest
// that the tag has now.
//
// If rollsBack is true, earlierDigest is the digest to which the tag returns, or "" if the tag is removed. If
// rollsBack is false, the tag stays as it is.
func (v *View) RollbackDespiteFreezes(rec *catalogv1.Record, observed string) (earlierDigest string, rollsBack bool) {
	now := v.Env.Now()

	// Keep only the freezes that apply to this tag.
	freezes := slices.DeleteFunc(v.Catalog().Freezes(now), func(f *catalogv1.Freeze) bool {
		by, _ := catalog.FrozenBy([]*catalogv1.Freeze{f}, rec, now)
		return by == nil
	})
	return rollbackDespiteFreezes(freezes, catalog.RefOf(rec), v.config.Group, observed)
}

// rollbackDespiteFreezes implements View.RollbackDespiteFreezes for the freezes that apply to the ref. The
// image from before a rollout may itself have been rolled back, so it follows one rollback after another until
// it reaches an image that stays. For example, if rollouts moved a tag from A to B to C and both were rolled
// back, C returns to A.
func rollbackDespiteFreezes(freezes []*catalogv1.Freeze, ref catalog.Ref, group, observed string) (earlierDigest string, rollsBack bool) {
	current := observed
	seen := []string{observed}
	for {
		previous, ok := agreedStepBack(freezes, ref, group, current)
		if !ok {
			break
		}
		if slices.Contains(seen, previous) {
			// The rollbacks form a cycle, so every one of these images was rolled back. There is no image to
			// return to, and the tag stays as it is.
			return "", false
		}
		if previous == "" {
			return "", true // The tag did not exist before the rollout, so it is removed.
		}
		current = previous
		seen = append(seen, previous)
	}

	if current == observed {
		return "", false
	}
	return current, true
}

// agreedStepBack returns the digest to which one exempted rollback takes a tag that has the image current. ok is
// true only if there are freezes, and all of them allow that step and name the same image.
func agreedStepBack(freezes []*catalogv1.Freeze, ref catalog.Ref, group, current string) (previous string, ok bool) {
	if len(freezes) == 0 {
		return "", false
	}
	previous, ok = catalog.ReturnsTo(freezes[0], ref, group, current)
	if !ok {
		return "", false
	}

	for _, f := range freezes[1:] {
		if other, allows := catalog.ReturnsTo(f, ref, group, current); !allows || other != previous {
			return "", false
		}
	}
	return previous, true
}

// ServedAtFreeze returns the digest that the tag of a record had in this group when a freeze started, or "" if
// the group did not have the tag. known is false if the catalog no longer has that information.
func (v *View) ServedAtFreeze(
	snap *catalog.Snapshot, f *catalogv1.Freeze, record *catalogv1.Record,
) (digest string, known bool) {
	// If the group has reported an image for the tag, that takes precedence over the record.
	ref := catalog.RefOf(record)
	if reported := snap.ReportedFrozen(f, ref, v.config.Group); reported != "" {
		return reported, true
	}

	recordAtFreeze, known := snap.AtFreeze(f, record)
	if !known {
		// The record from the start of the freeze is lost. The answer is then known only for a tag that the
		// group does not keep: the group served no image for it.
		return "", !v.KeepsIn(snap, ref)
	}
	if recordAtFreeze == nil || !v.wasKeptAtFreeze(snap, f, ref) {
		return "", true
	}
	return catalog.ShownBy(recordAtFreeze, v.config.Group), true
}

// wasKeptAtFreeze reports whether the group's subscription (subscribe.keep and subscribe.tags) included a ref
// when a freeze started. If the group keeps only some tags, the answer requires a complete catalog, and it is
// false without one.
func (v *View) wasKeptAtFreeze(snap *catalog.Snapshot, f *catalogv1.Freeze, ref catalog.Ref) bool {
	if !KeepsOnlySomeTags(snap) {
		return true
	}
	if !IsComplete(snap) {
		return false
	}

	// The kept tags are computed for a whole repository at once, and are cached for each frozen group.
	cacheKey := f.GetGroup() + " " + ref.Repository
	tags := v.keptTagsAtFreeze.get(snap, cacheKey, func(*catalog.Snapshot, string) map[string]bool {
		snapAtFreeze := snap.RepositoryAtFreeze(f, ref.Repository)
		kept := v.keptSet(snapAtFreeze)
		tags := map[string]bool{}
		for other := range snapAtFreeze.Refs(ref.Repository) {
			tags[other.Tag] = kept.Has(other)
		}
		return tags
	})
	return tags[ref.Tag]
}
