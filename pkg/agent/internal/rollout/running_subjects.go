package rollout

import (
	"cmp"
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// subjects returns the images about which a group's clusters are asked. changed are the images that the
// release changes in the group, and others are the images of the release that the group already had. Pods that
// run the other images do not prove that the release is deployed. For example, if a release has a new web and
// the same db as before, web is in changed, and db is in others.
//
// If the group had the whole release before, all items (the refs that the rollout moves) count as changed,
// except in a rollback.
func (c *Controller) subjects(
	o *observer, r *catalogv1.Rollout, g *catalogv1.RolloutGroup,
) (changed, others []subject) {
	changed, others = c.itemSubjects(o, r, g)
	if hadWholeRelease(changed, others) && !isRolloutRolledBack(r) {
		changed = append(changed, others...)
		others = nil
	}

	others = append(others, c.unchangedSubjects(o, r, g)...)
	for i := range others {
		others[i].unchanged = true
	}
	return changed, others
}

// itemSubjects returns the subjects for the items of a rollout, divided by whether the group already had their
// image.
func (c *Controller) itemSubjects(
	o *observer, r *catalogv1.Rollout, g *catalogv1.RolloutGroup,
) (changed, others []subject) {
	for i, it := range r.GetItems() {
		s := o.newSubject(r, g, it)
		movedByAnother := it.GetSupersededBy() != "" && !isRolloutRolledBack(r)
		if movedByAnother || !o.canPull(g.GetGroup(), s.ref) {
			continue
		}

		// before is the digest that the tag had in this group before the rollout, or "" if it did not exist.
		before := g.GetBefore()[i]
		hadImage := before == s.digest
		if before == "" && !hadImage {
			// The tag is new, but its image need not be: 1.5 may have the same image as 1.4.
			hadImage = c.promoted.isServedUnderOtherTag(o.snap, r, g.GetGroup(), s)
		}

		related := c.promoted.related(o.snap, r, it)
		s.item = i
		s.releasedRevision = g.GetReleasedRevision()
		s.concurrent = related.concurrent
		s.replaced = replacedByItem(r, g, i, related)
		if s.replaced != "" {
			s.unfinished = related.unfinished
		}

		if hadImage {
			others = append(others, s)
		} else {
			changed = append(changed, s)
		}
	}
	return changed, others
}

// unchangedSubjects returns the subjects for the refs that were promoted together with the items, but that all
// groups already had.
func (c *Controller) unchangedSubjects(o *observer, r *catalogv1.Rollout, g *catalogv1.RolloutGroup) []subject {
	var unchanged []subject
	for _, it := range r.GetUnchanged() {
		s := o.newSubject(r, g, it)
		s.releasedRevision = g.GetReleasedRevision()
		s.replaced = s.digest // An empty value would mean a first release.
		s.concurrent = c.promoted.related(o.snap, r, it).concurrent

		// The rollout does not control this ref, so its tag may have moved since. Add it only if it still has
		// this image.
		rec, _ := o.snap.Get(s.ref)
		if o.canPull(g.GetGroup(), s.ref) && catalog.ShownBy(rec, g.GetGroup()) == s.digest {
			unchanged = append(unchanged, s)
		}
	}
	return unchanged
}

// newSubject returns the subject for a ref of a rollout, without what relates it to other releases.
func (o *observer) newSubject(r *catalogv1.Rollout, g *catalogv1.RolloutGroup, it *catalogv1.RolloutItem) subject {
	ref := catalog.Ref{Repository: it.GetRepository(), Tag: it.GetTag()}
	return subject{
		ref:        ref,
		digest:     it.GetTarget().GetDigest(),
		rollout:    r.GetId(),
		sourceTag:  it.GetSourceTag(),
		rolledBack: isRolloutRolledBack(r),
		onDemand:   !o.fabric.Wants(g.GetGroup(), ref),
		item:       noItem,
	}
}

// hadWholeRelease reports whether a group already had all images of a release. A changed image that the group
// gets only on demand does not count if the group must deploy one of the others.
func hadWholeRelease(changed, others []subject) bool {
	if len(changed) == 0 {
		return true
	}
	return !mustDeployAny(changed) && mustDeployAny(others)
}

// replacedByItem returns the digest of the image that an item replaces in a group, or "" for a first release.
func replacedByItem(r *catalogv1.Rollout, g *catalogv1.RolloutGroup, item int, related relatedReleases) string {
	switch before := g.GetBefore()[item]; before {
	case "":
		// The tag is new in this group.
		return related.replacedIn(g.GetGroup())
	case r.GetItems()[item].GetTarget().GetDigest():
		// An earlier rollout has moved the tag, but perhaps not all workloads.
		return cmp.Or(previousImage(r, item), related.replacedIn(g.GetGroup()))
	default:
		return before
	}
}

// previousImage returns the digest that an item's tag had in some group before the rollout, other than the
// item's own digest. It returns "" if there is none.
func previousImage(r *catalogv1.Rollout, item int) string {
	for _, g := range slices.Backward(r.GetGroups()) {
		before := g.GetBefore()[item]
		if before != "" && before != r.GetItems()[item].GetTarget().GetDigest() {
			return before
		}
	}
	return ""
}

// promotedTags caches the results of searches among the promoted tags of a repository. The cache is valid for
// one revision of the catalog.
type promotedTags struct {
	revision uint64
	// records caches recordsWithImage.
	records map[subject][]*catalogv1.Record
	// items caches the results of the method related.
	items map[itemKey]relatedReleases
}

// resetIfStale clears the cache if snap has another revision.
func (p *promotedTags) resetIfStale(snap *catalog.Snapshot) {
	if revision := snap.Position().GetRevision(); p.records == nil || revision != p.revision {
		p.revision = revision
		p.records = map[subject][]*catalogv1.Record{}
		p.items = map[itemKey]relatedReleases{}
	}
}

// isServedUnderOtherTag reports whether another rollout has given a group the subject's image under another
// tag, such as the tag of the previous version.
func (p *promotedTags) isServedUnderOtherTag(snap *catalog.Snapshot, r *catalogv1.Rollout, group string, s subject) bool {
	for _, rec := range p.recordsWithImage(snap, s) {
		isItem := func(it *catalogv1.RolloutItem) bool {
			return it.GetRepository() == rec.GetRepository() && it.GetTag() == rec.GetTag()
		}
		if catalog.ShownBy(rec, group) == s.digest && !slices.ContainsFunc(r.GetItems(), isItem) {
			return true
		}
	}
	return false
}

// recordsWithImage returns the records of the promoted tags in the subject's repository that have the
// subject's image, for all groups or for some. It caches the result.
func (p *promotedTags) recordsWithImage(snap *catalog.Snapshot, s subject) []*catalogv1.Record {
	p.resetIfStale(snap)
	found, known := p.records[s]
	if known {
		return found
	}

	releasesImage := func(l *catalogv1.Release) bool { return l.GetTarget().GetDigest() == s.digest }
	for rec := range snap.Repository(s.ref.Repository) {
		hasImage := rec.GetTarget().GetDigest() == s.digest || slices.ContainsFunc(rec.GetReleases(), releasesImage)
		if hasImage && rec.GetLifecycle().GetPromotedAt() != nil {
			found = append(found, rec)
		}
	}
	p.records[s] = found
	return found
}
