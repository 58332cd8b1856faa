package catalog

import (
	"slices"
	"strings"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// A record has a base, which is its own target, and a stack of layers. (These are not the layers of an image.) Each
// layer has an image and names some groups. A group serves the image of the top layer that names it, or the base if
// no layer does. For example, during a rollout of image B:
//
//	layer of a staged push    image C    hq
//	layer of the rollout      image B    hq, hq/gd
//	base                      image A    all other groups
//
// A rollout has an item for each of its refs, and a layer in the record of each item. It adds its layers at its start
// (addLayer), names the groups that it reaches in them (nameGroups), and removes them after a rollback
// (removeLayers).
//
// An item is "covered" if a later rollout has put a layer above the item's own. A rollout is "settled" once it can no
// longer be rolled back. Its layer can then be "folded": it replaces the images below it to which no group can
// return. See "The model of rollouts" in DESIGN.md.

// layer is an image and the groups that serve it. Record.Releases is the stack of layers, the lowest first.
type layer = catalogv1.Release

// noRollout is the rollout ID of the layer of a staged push.
const noRollout = ""

// layerIndex returns the index of a rollout's layer in a record, or -1 if it has none. With noRollout, it finds
// the layer of a staged push.
func layerIndex(rec *catalogv1.Record, rollout string) int {
	return slices.IndexFunc(rec.GetReleases(), func(l *layer) bool { return l.Rollout == rollout })
}

// layerOf returns a rollout's layer for an item, or nil if it no longer has one.
func (e *edit) layerOf(r *catalogv1.Rollout, it *catalogv1.RolloutItem) *layer {
	rec := e.mutableRecord(itemRef(it))
	if i := layerIndex(rec, r.Id); i >= 0 {
		return rec.Releases[i]
	}
	return nil
}

// recordBelow returns the record of an item as it would be without the rollout's layer and all layers above
// it.
func (e *edit) recordBelow(r *catalogv1.Rollout, it *catalogv1.RolloutItem) *catalogv1.Record {
	rec := e.mutableRecord(itemRef(it))
	i := layerIndex(rec, r.Id)
	if i < 0 {
		return rec
	}
	out := copyRecord(rec)
	out.Releases = rec.Releases[:i]
	return out
}

// rolloutAbove returns the ID of the rollout that has the next layer above the layer of an item, or "" if
// there is none. If the item no longer has a layer, it returns the rollout that covered the item last.
func (e *edit) rolloutAbove(r *catalogv1.Rollout, it *catalogv1.RolloutItem) string {
	rec := e.mutableRecord(itemRef(it))
	i := layerIndex(rec, r.Id)
	if i < 0 {
		return it.SupersededBy
	}

	for _, l := range rec.Releases[i+1:] {
		if l.Rollout != noRollout {
			return l.Rollout
		}
	}
	return ""
}

// servedDigest returns the digest that a group should have, or "" if it should not have the tag.
func servedDigest(rec *catalogv1.Record, group string) string {
	if l := releaseOf(rec, group); l != nil {
		return l.Target.GetDigest()
	}
	return TagDigest(rec)
}

// addLayer puts a layer for one item of a new rollout on top of the stack. The layer names no group yet, so
// sites fetch its content but move no tag.
func (e *edit) addLayer(r *catalogv1.Rollout, itemIndex int) *Refusal {
	item := r.Items[itemIndex]
	ref := itemRef(item)
	if err := e.machine.checkNotPurged(ref, item.Target.GetDigest()); err != nil {
		return err
	}
	if err := e.machine.checkPinTarget(ref, item.Target.GetDigest()); err != nil {
		return err
	}

	// A new ref gets a deleted base, so groups that no layer names don't have the tag.
	rec := e.mutableRecord(ref)
	if rec == nil {
		rec = &catalogv1.Record{Repository: ref.Repository, Tag: ref.Tag, Target: item.Target, Deleted: true}
		e.records[ref] = rec
	}
	// If the record has expired, its base stays expired, but the new layer must not count as expired.
	expireOnlyBase(rec /* as stored, since its expiry is unchanged */, rec)

	// A promotion can make the record the newest of its repository. The catalog also notes when the image was
	// promoted and chosen. A new image does not inherit the urgency of an earlier one.
	e.orderPromotion(rec, item)
	e.notePromotion(rec)
	e.decideNow(ref, item.Target.GetDigest())
	endUrgency(rec, item.Target)

	// Store the image to which each group returns in a rollback.
	for _, g := range r.Groups {
		g.Before[itemIndex] = servedDigest(rec, g.Group)
	}

	// If the record has the image already, the layer also gets its referrers, such as signatures.
	referrers := item.Referrers
	for _, c := range Content(rec) {
		if sameTarget(c.Descriptor, item.Target) {
			referrers = uniteDescriptors(c.Referrers, referrers)
		}
	}
	rec.Releases = append(rec.Releases, &layer{
		Target:      item.Target,
		Referrers:   referrers,
		Rollout:     r.Id,
		Traceparent: r.Traceparent,
	})
	return checkSize(rec, r)
}

const (
	// layersForPush is the number of layers of a record that are reserved for a staged push.
	layersForPush = 1
	// layersForAllGroups is the number of further layers that are reserved for rollouts to all groups. Such a
	// rollout must remain possible, because it frees the other layers.
	layersForAllGroups = 3
)

// checkSize refuses a record to which the rollout r has just added a layer, if the record now has too many layers or
// referrers, or would become too large once r reaches all groups of its plan.
func checkSize(rec *catalogv1.Record, r *catalogv1.Rollout) *Refusal {
	maxRolloutLayers := maxReleases - layersForPush
	if !r.Plan.AllGroups {
		maxRolloutLayers -= layersForAllGroups
	}
	// One more path, of at most maxText bytes, must still fit.
	const maxPathBytes = maxReleasePathBytes - maxText

	rolloutLayers := countRollouts(rec.Releases)
	if rolloutLayers > maxRolloutLayers || pathBytesAfter(rec, r) > maxPathBytes {
		// The count in the message leaves out the layer that has just been added.
		return refuse(ErrInvalid, "%s already has %d different releases, which is the maximum: promote one "+
			"of them to all groups first", RefOf(rec), rolloutLayers-1)
	}
	return checkReferrerCount(RefOf(rec), rec)
}

// pathBytesAfter returns the total length of the group paths in a record's layers after r has reached all its groups.
func pathBytesAfter(rec *catalogv1.Record, r *catalogv1.Rollout) (n int) {
	for _, l := range rec.Releases {
		for _, path := range l.Groups {
			n += len(path)
		}
	}
	for _, g := range r.Groups {
		n += len(g.Group)
	}
	return n
}

// countRollouts returns the number of layers that belong to a rollout, and not to a staged push.
func countRollouts(layers []*layer) (n int) {
	for _, l := range layers {
		if l.Rollout != noRollout {
			n++
		}
	}
	return n
}

// checkReferrerCount refuses a record that has too many referrers.
func checkReferrerCount(ref Ref, rec *catalogv1.Record) *Refusal {
	if n := countReferrers(rec); n > maxReferrers {
		return refuse(ErrInvalid, "%s: %d referrers, at most %d can be kept: delete some at headquarters and "+
			"publish under a new tag", ref, n, maxReferrers)
	}
	return nil
}

// reachedGroups returns the groups that have a rollout's release. It looks at the layers of all items, since
// some layers may name only a part of these groups: see groupsToName.
//
// It is a method of currentRules, the rules of the latest feature level, because older levels override it.
func (currentRules) reachedGroups(e *edit, r *catalogv1.Rollout) map[string]bool {
	return e.groupsNamedBy(r, r.Items)
}

// groupsNamedBy returns the groups that the rollout's layers for the given items name.
func (e *edit) groupsNamedBy(r *catalogv1.Rollout, items []*catalogv1.RolloutItem) map[string]bool {
	out := map[string]bool{}
	for _, it := range items {
		for _, g := range e.layerOf(r, it).GetGroups() {
			out[g] = true
		}
	}
	return out
}

// nameGroups writes the groups that a rollout has reached, which must be sorted, into all of its layers. That
// includes covered layers, so that a group still has all refs of the rollout if the layer above is removed, or
// never reaches it.
func (e *edit) nameGroups(r *catalogv1.Rollout, reached []string) {
	for _, it := range r.Items {
		l := e.layerOf(r, it)
		if l == nil {
			continue
		}
		named := e.groupsToName(r, it, reached)
		if slices.Equal(l.Groups, named) {
			continue
		}

		l.Groups = named
		if e.machine.isCovered(it) {
			// A rollback of the rollouts above may now return some groups to another image.
			e.updateBefore(e.mutableRecord(itemRef(it)))
		}
	}
}

// groupsToName returns which of the reached groups an item's layer should name. Usually that is all of them.
func (e *edit) groupsToName(r *catalogv1.Rollout, it *catalogv1.RolloutItem, reached []string) []string {
	if !e.machine.isReplaced(it) {
		return reached
	}

	// The image of a later rollout has become the base, and the item's layer would hide it from each group that it
	// names. So the layer may name only the groups that the later rollout left out. These are the groups that this
	// layer, or one below it, names already.
	rec := e.mutableRecord(itemRef(it))
	thisAndBelow := rec.Releases[:layerIndex(rec, r.Id)+1]
	hasNewerImage := func(group string) bool { return !anyNames(thisAndBelow, group) }
	return slices.DeleteFunc(slices.Clone(reached), hasNewerImage)
}

// anyNames reports whether one of the layers names a group.
func anyNames(layers []*layer, group string) bool {
	return slices.ContainsFunc(layers, func(l *layer) bool { return releasesTo(l, group) })
}

// removeLayers removes the layers of a rollout that was rolled back, and settles the rollout.
func (e *edit) removeLayers(r *catalogv1.Rollout) {
	r.Settled = true
	for _, it := range r.Items {
		rec := e.mutableRecord(itemRef(it))
		if rec == nil {
			continue
		}
		rec.Releases = slices.DeleteFunc(rec.Releases, func(l *layer) bool { return l.Rollout == r.Id })
		e.updateBefore(rec)

		// Shared means that the tag kept its image in the rollback, because the covering rollout needs the same
		// image. If that rollout has settled, its layer can now be folded.
		covering := e.readRollout(it.SupersededBy)
		if it.Shared && covering.GetSettled() {
			e.fold(rec, covering)
		}
	}
}

// updateBefore recomputes RolloutGroup.Before, the image to which a group returns in a rollback, after a record's
// layers have changed. For each unsettled rollout, that is what the layers below its own, or the base, give the group.
func (e *edit) updateBefore(rec *catalogv1.Record) {
	for _, l := range rec.Releases {
		if !e.rules.isUnsettled(e, l) {
			continue
		}

		r := e.mutableRollout(l.Rollout)
		itemIndex := slices.IndexFunc(r.Items, func(it *catalogv1.RolloutItem) bool { return itemRef(it) == RefOf(rec) })
		below := e.recordBelow(r, r.Items[itemIndex])
		for _, g := range r.Groups {
			g.Before[itemIndex] = servedDigest(below, g.Group)
		}
	}
}

// isUnsettled reports whether a layer's rollout can still change or remove it.
func (currentRules) isUnsettled(e *edit, l *layer) bool {
	r := e.readRollout(l.Rollout)
	return r != nil && !r.Settled
}

func sameTarget(a, b *catalogv1.Descriptor) bool { return a.GetDigest() == b.GetDigest() }

// without returns the elements of list that are not in removed. Both must be sorted. The result may be list
// itself.
func without(list, removed []string) []string {
	if !overlaps(list, removed) {
		return list
	}
	return slices.DeleteFunc(slices.Clone(list), func(s string) bool {
		_, found := slices.BinarySearch(removed, s)
		return found
	})
}

// mergeSorted returns the union of two sorted lists, sorted.
func mergeSorted(a, b []string) []string { return sortedOnce(slices.Concat(a, b)) }

// overlaps reports whether two sorted lists have a common element.
func overlaps(a, b []string) bool {
	i, j := 0, 0
	for i < len(a) && j < len(b) {
		c := strings.Compare(a[i], b[j])
		switch {
		case c == 0:
			return true
		case c < 0:
			i++
		default:
			j++
		}
	}
	return false
}
