package refs

import (
	"slices"
	"time"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/transfer"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

// recentRollout is how long after its last step a rollout's content goes before new pushes.
const recentRollout = 72 * time.Hour

// Priority returns the class of the work for a ref, and how many bytes its delivery still has to fetch. Nothing
// stores it: it follows from the record, and from when this site learned of that.
func (t *Table) Priority(ref catalog.Ref) (_ transferv1.Priority, bytesLeft int64) {
	record, _ := t.deps.Desired.Catalog().Get(ref)
	p := t.Pending(ref)
	class := BasePriority(record, t.deps.Env.Now())
	if class == transferv1.Priority_PRIORITY_BACKLOG && p != nil && t.isFresh(record, p.GetSince().AsTime()) {
		class = transferv1.Priority_PRIORITY_PUSH
	}
	if e := t.get(ref); e.isAwaited() {
		class = max(class, transferv1.Priority_PRIORITY_PUSH)
	}
	return class, p.GetBytesLeft()
}

// Rank returns the place of a ref's content on the link.
func (t *Table) Rank(ref catalog.Ref) transfer.Rank {
	priority, bytesLeft := t.Priority(ref)
	e := t.get(ref)
	switch {
	case e.isAwaited() && priority == transferv1.Priority_PRIORITY_PUSH:
		return transfer.Rank{Priority: priority, Left: bytesLeft, ClientWaits: true}
	case e.delivery.goesFirst():
		// It counts half, so that it goes before other builds of its size. If they shared the link, none might arrive.
		return transfer.Rank{Priority: max(priority, e.delivery.priority), Left: (e.delivery.bytesLeft.Load() + 1) / 2}
	case e.demotedRevision != 0 && priority < transferv1.Priority_PRIORITY_ROLLOUT:
		return transfer.Rank{Priority: priority, Left: transfer.LastInClass}
	}
	return transfer.Rank{Priority: priority, Left: bytesLeft}
}

// GoesFirst reports whether the delivery of a ref goes before other builds of its size.
func (t *Table) GoesFirst(ref catalog.Ref) bool { return t.get(ref).delivery.goesFirst() }

func (r *activeDelivery) goesFirst() bool {
	return r != nil && (r.replaced.Load() || r.isFrontRunner.Load())
}

// BasePriority returns the priority that a record has at every site.
func BasePriority(record *catalogv1.Record, now time.Time) transferv1.Priority {
	// A rollback that has ended leaves no release.
	byRollout := desired.ChangedBy(record) != "" ||
		slices.ContainsFunc(record.GetReleases(), func(r *catalogv1.Release) bool { return r.GetRollout() != "" })
	switch {
	case catalog.Urgent(record, now):
		return transferv1.Priority_PRIORITY_URGENT
	case byRollout && now.Sub(record.GetPublishedAt().AsTime()) < recentRollout:
		return transferv1.Priority_PRIORITY_ROLLOUT
	}
	return transferv1.Priority_PRIORITY_BACKLOG
}
