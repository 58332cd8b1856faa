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

// PastFreezes returns the image to which a frozen tag that shows the observed digest goes back, since a person had frozen groups follow a
// rollback; "" if the tag is removed. Without back, it stays as it is. All freezes that keep the tag must agree.
func (v *View) PastFreezes(rec *catalogv1.Record, observed string) (before string, back bool) {
	now := v.Env.Now()
	freezes := slices.DeleteFunc(v.Catalog().Freezes(now), func(f *catalogv1.Freeze) bool {
		by, _ := catalog.FrozenBy([]*catalogv1.Freeze{f}, rec, now)
		return by == nil
	})
	return pastFreezes(freezes, catalog.RefOf(rec), v.config.Group, observed)
}

// pastFreezes follows one rollback after the other: the image from before may have been rolled back, too.
func pastFreezes(freezes []*catalogv1.Freeze, ref catalog.Ref, group, observed string) (before string, back bool) {
	for seen := []string{observed}; ; seen = append(seen, before) {
		next := ""
		for i, f := range freezes {
			to, ok := catalog.ReturnsTo(f, ref, group, seen[len(seen)-1])
			if !ok || i > 0 && to != next {
				return before, back
			}
			next = to
		}
		switch {
		case len(freezes) == 0, slices.Contains(seen, next): // all of these images were rolled back
			return "", false
		case next == "":
			return "", true
		}
		before = next
		back = true
	}
}

// ServedAtFreeze returns the image that a tag had in this group when a freeze started, or "" if it had none.
func (v *View) ServedAtFreeze(snap *catalog.Snapshot, f *catalogv1.Freeze, record *catalogv1.Record) (digest string, known bool) {
	ref := catalog.RefOf(record)
	if reported := snap.ReportedFrozen(f, ref, v.config.Group); reported != "" {
		return reported, true
	}

	recordAtFreeze, known := snap.AtFreeze(f, record)
	if !known {
		return "", !v.KeepsIn(snap, ref)
	}
	if recordAtFreeze == nil || !v.keptAtFreeze(snap, f, ref) {
		return "", true
	}
	return catalog.ShownBy(recordAtFreeze, v.config.Group), true
}

// keptAtFreeze is like KeepsIn, but for the time at which a freeze started. If the group keeps only some tags,
// the answer requires a complete catalog, and it is false without one.
func (v *View) keptAtFreeze(snap *catalog.Snapshot, f *catalogv1.Freeze, ref catalog.Ref) bool {
	if snap.Keep() == 0 && snap.KeepRule() == nil {
		return true
	}
	if !IsComplete(snap) {
		return false
	}

	tags := v.keptTagsAtFreeze.get(snap, f.GetGroup()+" "+ref.Repository, func(*catalog.Snapshot, string) map[string]bool {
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
