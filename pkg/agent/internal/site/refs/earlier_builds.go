package refs

import (
	"slices"

	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

// A pipeline typically gives each build a tag of its own, and also moves a tag such as "main" to the build.
// Once "main" has moved on to a newer image, the build's own tag is an "earlier build". For example, build-41
// is an earlier build once main points to the image of build-42.
//
// A site normally puts the pending tags of a repository oldest first, in "the order" (order.go). So main would
// wait for build-41. To avoid that, a pending earlier build is "demoted": it leaves the order, and its content
// goes last in its priority class.
//
// The "history" of a record lists the last digests that its tag pointed to before, newest first. A tag without
// a history has never moved.

// maxUnrelated limits the search for earlier builds. The search stops after this many other tags in a row.
const maxUnrelated = 32

// retainsByOrder reports whether retention rules of the registry may delete images for good, based on the
// order in which their tags were put. No build is demoted then, since that would change the order.
func (t *Table) retainsByOrder() bool {
	if t.deps.Embedded {
		return false
	}
	// Below headquarters, a deleted tag is delivered again, unless the group's setting drift.deleted accepts
	// the deletion.
	return t.deps.Headquarters || t.deps.Desired.Catalog().Settings().GetDrift().GetDeleted() == "accept"
}

// demoteEarlierBuilds demotes the earlier builds of all tags that have moved since the last call. All older
// records must be pending by now. The caller must hold t.mu.
func (t *Table) demoteEarlierBuilds() {
	moved := t.movedTags
	t.movedTags = nil
	if len(moved) == 0 || t.retainsByOrder() {
		return
	}

	for _, tag := range moved {
		for _, ref := range t.earlierBuilds(tag) {
			t.editLocked(ref, func(e *entry) { e.demote() })
		}
	}
}

// isDemoted reports whether the ref's content goes last, because a newer build should go first.
func (e *entry) isDemoted() bool { return e.demotedRevision != 0 }

// demote marks a pending ref as an earlier build.
func (e *entry) demote() {
	e.demotedRevision = e.pending.GetRevision()
	if e.delivery != nil && e.delivery.bytesLeft.Load() > 0 {
		// The delivery begins again. So it gives up its permit to fetch content, and the sites that send the
		// content learn its new rank.
		e.interrupt()
	}
}

// demoteIfOvertaken demotes the delivery of a newly pushed tag that is between two others. For example, app:2 is
// demoted if the link is still busy with app:1, and app:3 is already waiting.
//
// This applies only if the group keeps only its newest tags (subscribe.keep). The newest image should then go
// next, since the group will keep it the longest.
func (t *Table) demoteIfOvertaken(ref catalog.Ref, delivery *activeDelivery) {
	if delivery.priority != transferv1.Priority_PRIORITY_PUSH || hasMoved(delivery.record) {
		return // it is not a newly pushed tag
	}
	keepsAllTags := t.deps.Desired.Catalog().Keep() == 0
	if keepsAllTags || t.retainsByOrder() {
		return
	}

	t.edit(ref, func(e *entry) {
		if e.delivery != delivery || e.orderItem == nil {
			return // the delivery has ended, or the tag has left the order
		}
		// A replaced delivery was allowed to finish although a newer image is wanted, so it keeps its rank.
		if !delivery.replaced.Load() && t.isOvertaken(ref, delivery) {
			e.demote()
		}
	})
}

// hasMoved reports whether the tag of a record has pointed to other images before.
func hasMoved(record *catalogv1.Record) bool { return len(record.GetHistory()) > 0 }

// isOvertaken reports whether a newer image of the repository is on its way, while the delivery is still behind
// an older one. That older image must not be demoted, and must finish no later. The caller must hold t.mu.
func (t *Table) isOvertaken(ref catalog.Ref, delivery *activeDelivery) bool {
	var hasNewer, isBehindOlder bool
	for otherRef, other := range t.competitors(ref, delivery) {
		isNewer := catalog.CompareAge(other.record, delivery.record) < 0
		if isNewer {
			hasNewer = true
		} else if !t.entries[otherRef].isDemoted() && other.bytesLeft.Load() <= delivery.bytesLeft.Load() {
			isBehindOlder = true
		}
	}
	return hasNewer && isBehindOlder
}

// earlierBuilds returns the pending refs that point to a former image of a moved tag. It searches the order of
// tags from the moved tag to older ones. The caller must hold t.mu.
func (t *Table) earlierBuilds(moved *orderItem) (builds []catalog.Ref) {
	movedEntry := t.entries[moved.ref()]
	if movedEntry == nil || movedEntry.orderItem != moved {
		return nil // the tag has left the order, or has moved again
	}

	_, movedRecord := t.deps.Desired.Record(moved.ref())
	search := buildSearch{movedRecord: movedRecord, movedDelivery: movedEntry.delivery}
	history := movedRecord.GetHistory()
	unrelated := 0 // the number of tags in a row that are not earlier builds

	t.order.Descend(moved, func(older *orderItem) bool {
		if older.repository != moved.repository {
			return false
		}

		_, wanted := t.deps.Desired.Record(older.ref())
		if !t.isEarlierBuild(search, older.ref(), wanted) {
			unrelated++
			return unrelated < maxUnrelated
		}

		builds = append(builds, older.ref())
		unrelated = 0
		if catalog.HistoryFull(movedRecord) && catalog.TagDigest(wanted) == history[len(history)-1] {
			search.isPastHistory = true
		}
		return true
	})
	return builds
}

// buildSearch is the state of the search for the earlier builds of one moved tag.
type buildSearch struct {
	movedRecord *catalogv1.Record
	// movedDelivery is the delivery of the moved tag, or nil if there is none.
	movedDelivery *activeDelivery
	// isPastHistory is true once the search has passed the oldest image of a history that has its maximum length.
	isPastHistory bool
}

// isEarlierBuild reports whether a ref in the order, whose record is wanted, is an earlier build of the moved
// tag. The caller must hold t.mu.
func (t *Table) isEarlierBuild(search buildSearch, ref catalog.Ref, wanted *catalogv1.Record) bool {
	image := catalog.TagDigest(wanted)
	switch {
	case hasMoved(wanted):
		return false // a build's own tag never moves
	case image == catalog.TagDigest(search.movedRecord):
		return false // this is the current build
	case search.movedDelivery != nil && search.movedDelivery.image == image:
		return false // the moved tag is still being delivered with this image
	case slices.Contains(search.movedRecord.GetHistory(), image):
		return true
	case search.isPastHistory:
		// The history no longer tells which tags are builds. Assume that they all are, except for fresh pushes.
		return !t.isFresh(wanted, t.entries[ref].pending.GetSince().AsTime())
	}
	return false
}
