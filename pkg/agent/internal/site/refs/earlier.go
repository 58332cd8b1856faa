package refs

import (
	"slices"

	"github.com/fanout-io/fanout/pkg/catalog"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

// A pipeline gives each build a tag of its own, and also moves a tag such as main to it. Once main has moved on, the
// build's own tag is an earlier build. It leaves the order of tags and goes last in its class, so main does not wait for it.

// maxUnrelated is how many other tags in a row end the search for earlier builds.
const maxUnrelated = 32

// retainsByOrder reports whether the registry may delete images for good by the order in which it got their tags.
func (t *Table) retainsByOrder() bool {
	if t.deps.Embedded {
		return false
	}
	return t.deps.Headquarters || t.deps.Desired.Catalog().Settings().GetDrift().GetDeleted() == "accept"
}

// demoteEarlierBuilds handles the tags that have moved since the last call. The caller holds Table.mu, and all older
// records must be pending by now.
func (t *Table) demoteEarlierBuilds() {
	moved := t.movedTags
	t.movedTags = nil
	if len(moved) == 0 || t.retainsByOrder() {
		return
	}
	for _, tag := range moved {
		for _, ref := range t.earlierBuilds(tag) {
			t.editLocked(ref, (*entry).demote)
		}
	}
}

// demote makes a pending ref an earlier build.
func (e *entry) demote() {
	e.demotedRevision = e.pending.GetRevision()
	if e.delivery != nil && e.delivery.bytesLeft.Load() > 0 {
		e.interrupt() // it gives up its permit, and its sources learn the new rank
	}
}

// demoteIfOvertaken makes a push an earlier build if the group has subscribe.keep, the link is still busy with an older image,
// and a newer one is waiting already. The newest goes next then, since it will be kept the longest.
func (t *Table) demoteIfOvertaken(ref catalog.Ref, delivery *activeDelivery) {
	isNewTag := delivery.priority == transferv1.Priority_PRIORITY_PUSH && len(delivery.record.GetHistory()) == 0
	if !isNewTag || t.deps.Desired.Catalog().Keep() == 0 || t.retainsByOrder() {
		return
	}
	t.edit(ref, func(e *entry) {
		if e.delivery != delivery || e.position == nil || delivery.replaced.Load() {
			return
		}
		var behindOlder, hasNewer bool
		for otherRef, other := range t.competitors(ref, delivery) {
			if catalog.CompareAge(other.record, delivery.record) < 0 {
				hasNewer = true
			} else if t.entries[otherRef].demotedRevision == 0 && other.bytesLeft.Load() <= delivery.bytesLeft.Load() {
				behindOlder = true
			}
		}
		if behindOlder && hasNewer {
			e.demote()
		}
	})
}

// earlierBuilds returns the refs in the order that have an earlier image of a moved tag.
func (t *Table) earlierBuilds(moved *position) (builds []catalog.Ref) {
	movedEntry := t.entries[moved.ref()]
	if movedEntry == nil || movedEntry.position != moved {
		return nil
	}
	_, movedRecord := t.deps.Desired.Record(moved.ref())
	history := movedRecord.GetHistory()
	unrelated := 0
	pastHistory := false
	t.order.Descend(moved, func(older *position) bool {
		if older.repository != moved.repository {
			return false
		}
		_, wanted := t.deps.Desired.Record(older.ref())
		image := catalog.TagDigest(wanted)
		stillNeeded := image == catalog.TagDigest(movedRecord) || movedEntry.delivery != nil && movedEntry.delivery.image == image
		hasMoved := len(wanted.GetHistory()) > 0
		// A record names only its last images. If a backlog reaches beyond them, its older tags count as builds, too.
		isAssumedBuild := pastHistory && !t.isFresh(wanted, t.entries[older.ref()].pending.GetSince().AsTime())
		isBuild := isAssumedBuild || slices.Contains(history, image)
		if !isBuild || stillNeeded || hasMoved {
			unrelated++
			return unrelated < maxUnrelated
		}
		builds = append(builds, older.ref())
		unrelated = 0
		if catalog.HistoryFull(movedRecord) && image == history[len(history)-1] {
			pastHistory = true
		}
		return true
	})
	return builds
}
