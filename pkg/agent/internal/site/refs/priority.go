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

// recentRollout is how long after the last step of a rollout its content has a higher priority than new
// pushes.
const recentRollout = 72 * time.Hour

// Priority returns the priority class of a ref at this site, and how many bytes its delivery still has to
// fetch. The class is not stored. It is the BasePriority of the record, but at least "push" if the image was
// published just before it became pending, or if a client waits for it.
func (t *Table) Priority(ref catalog.Ref) (_ transferv1.Priority, bytesLeft int64) {
	record, _ := t.deps.Desired.Catalog().Get(ref)
	p := t.Pending(ref)

	class := BasePriority(record, t.deps.Env.Now())
	isBacklog := class == transferv1.Priority_PRIORITY_BACKLOG
	if isBacklog && p != nil && t.isFresh(record, p.GetSince().AsTime()) {
		class = transferv1.Priority_PRIORITY_PUSH
	}
	if e := t.get(ref); e.isAwaited() {
		class = max(class, transferv1.Priority_PRIORITY_PUSH)
	}

	return class, p.GetBytesLeft()
}

// Rank returns the rank of a ref's content on the link. Within a priority class, the image with the fewest
// bytes left goes first.
func (t *Table) Rank(ref catalog.Ref) transfer.Rank {
	priority, bytesLeft := t.Priority(ref)
	e := t.get(ref)

	switch {
	case e.isAwaited() && priority == transferv1.Priority_PRIORITY_PUSH:
		return transfer.Rank{Priority: priority, Left: bytesLeft, ClientWaits: true}
	case e.delivery.goesFirst():
		// Its bytes count half, so that it goes before other builds of the same size. If all of them shared
		// the link, none might arrive. It keeps at least the class with which it began.
		return transfer.Rank{
			Priority: max(priority, e.delivery.priority),
			Left:     (e.delivery.bytesLeft.Load() + 1) / 2,
		}
	case e.isDemoted() && priority < transferv1.Priority_PRIORITY_ROLLOUT:
		// The ref is demoted, because a newer build should go first.
		return transfer.Rank{Priority: priority, Left: transfer.LastInClass}
	}
	return transfer.Rank{Priority: priority, Left: bytesLeft}
}

// GoesFirst reports whether the delivery of a ref goes before other builds of the same size.
func (t *Table) GoesFirst(ref catalog.Ref) bool { return t.get(ref).delivery.goesFirst() }

// goesFirst reports whether the delivery is preferred on the link. It returns false for a nil receiver. Two kinds
// of delivery are preferred:
//
//   - A replaced one, which is allowed to finish although a newer image is wanted in its place.
//   - The front runner, which has the fewest bytes left among the pushes to its repository.
func (d *activeDelivery) goesFirst() bool {
	if d == nil {
		return false
	}
	return d.replaced.Load() || d.isFrontRunner.Load()
}

// BasePriority returns the priority class that a record has at every site. Table.Priority may raise it for one
// site. From the lowest to the highest, the classes are backlog, push, rollout and urgent.
func BasePriority(record *catalogv1.Record, now time.Time) transferv1.Priority {
	switch {
	case catalog.Urgent(record, now):
		return transferv1.Priority_PRIORITY_URGENT
	case isPartOfRollout(record) && now.Sub(record.GetPublishedAt().AsTime()) < recentRollout:
		return transferv1.Priority_PRIORITY_ROLLOUT
	}
	return transferv1.Priority_PRIORITY_BACKLOG
}

// isPartOfRollout reports whether one of a tag's releases, its staged and promoted images, belongs to a rollout.
// A finished rollback leaves no releases, so it also counts if a rollout has made the last change.
func isPartOfRollout(record *catalogv1.Record) bool {
	if lastChangedBy := desired.ChangedBy(record); lastChangedBy != "" {
		return true
	}
	return slices.ContainsFunc(record.GetReleases(), func(r *catalogv1.Release) bool { return r.GetRollout() != "" })
}
