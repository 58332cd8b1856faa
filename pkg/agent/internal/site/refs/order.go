package refs

import (
	"strings"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/sorted"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/reconcile"
)

// Retention rules of registries keep the images that were pushed last. So a site puts the tags of a repository
// oldest first. For example, app:2 waits for app:1, even if its own content arrives earlier.
//
// For that, the table keeps its pending tags sorted by age, in "the order". The tags of signatures and pins
// are not in it (catalog.IsRelease is false for them). A tag whose content has arrived waits until it is the
// first of its repository in the order. reconcile.Order has the exceptions for urgent images and fresh pushes.
//
// A tag leaves the order in these cases, so that newer tags do not wait for it:
//
//   - It has failed for a reason of its own.
//   - It waits for a person, a rollout or another member.
//   - It is "demoted", because a newer build should go first.

const (
	// freshArrival is how soon after its publication a record must reach the site to count as a fresh push.
	freshArrival = 30 * time.Second
	// freshAge is how old an image may be at its publication to count as a fresh push. It matters for images
	// that a user publishes.
	freshAge = time.Hour
)

// orderItem is a tag in the order. It has the fields of a record by which the order is sorted.
type orderItem struct {
	repository string
	catalog.Age
}

func (p *orderItem) ref() catalog.Ref { return catalog.Ref{Repository: p.repository, Tag: p.Tag} }

// newOrder returns an empty order, sorted by repository and then oldest first.
func newOrder() sorted.Set[*orderItem] {
	return sorted.New(func(a, b *orderItem) bool {
		if c := strings.Compare(a.repository, b.repository); c != 0 {
			return c < 0
		}
		// An item without a tag is the search key of firstAtOrAfter. It sorts before all tags of its repository.
		if a.Tag == "" || b.Tag == "" {
			return b.Tag != ""
		}
		return a.Compare(b.Age) > 0 // positive means that a is older
	})
}

// firstAtOrAfter returns the oldest tag of a repository in the order. If the repository has none, it returns the
// oldest tag of the next repository, or nil if there is none. The caller must hold t.mu.
func (t *Table) firstAtOrAfter(repo string) (first *orderItem) {
	t.order.Ascend(&orderItem{repository: repo}, func(p *orderItem) bool {
		first = p
		return false
	})
	return first
}

// updateOrder adds a ref to the order, moves it or removes it, after its entry has changed. The caller must
// hold t.mu.
func (t *Table) updateOrder(ref catalog.Ref, e *entry) {
	pending := e.pending
	oldItem := e.orderItem

	// Two marks keep a ref out of the order. "Skipped" lasts only while the ref is pending, and "demoted" lasts
	// only for one revision.
	if pending == nil {
		e.skipped = false
	}
	if e.demotedRevision != pending.GetRevision() {
		e.demotedRevision = 0
	}

	switch {
	case !e.belongsInOrder(ref):
		e.orderItem = nil
	case oldItem == nil || oldItem.Revision < pending.GetRevision():
		e.orderItem = t.newOrderItem(ref) // the ref enters the order, or has a new record
	}
	if e.orderItem == oldItem {
		return
	}

	if oldItem != nil {
		t.order.Delete(oldItem)
	}
	if e.orderItem != nil {
		t.order.Set(e.orderItem)
	}
	if oldItem != nil {
		// Another tag may be the first now.
		t.wakeFirst(ref.Repository)
	}
}

// belongsInOrder reports whether newer tags of the repository must wait for a ref, whose entry is e.
func (e *entry) belongsInOrder(ref catalog.Ref) bool {
	switch {
	case e.pending == nil, e.skipped, e.isDemoted():
		return false
	case e.pending.GetAhead():
		return false // only the content is being fetched, so the tag will not move yet
	case isLeftAsIs(e.pending.GetState()):
		return false // the tag differs from its record on purpose
	}
	return catalog.IsRelease(ref.Tag)
}

// newOrderItem returns the item for the current record of a ref, or nil if the tag has no record or is deleted. It
// adds a tag that has moved to t.movedTags. The caller must hold t.mu.
func (t *Table) newOrderItem(ref catalog.Ref) *orderItem {
	_, wanted := t.deps.Desired.Record(ref)
	if wanted == nil || wanted.GetDeleted() {
		return nil
	}

	item := &orderItem{repository: ref.Repository, Age: catalog.AgeOf(wanted)}
	// If the tag has pointed to other images before, the tags of those builds may have to be demoted.
	if hasMoved(wanted) {
		t.movedTags = append(t.movedTags, item)
	}
	return item
}

// wakeFirst queues the oldest tag of a repository in the order, if it is waiting for older tags. It does
// nothing while ExpectOlder applies. The caller must hold t.mu.
func (t *Table) wakeFirst(repo string) {
	first := t.firstAtOrAfter(repo)
	if first != nil && first.repository == repo && !t.expectsOlder {
		t.deps.Queue.WakeKey(queue.OlderTags, queue.KeyOf(first.ref()))
	}
}

// CheckOrder returns a *Wait if the tag of a ref must wait for an older tag, and nil if it may be put now.
// Call it when the content of the ref has arrived. wasDelivered means that the tag has pointed to this image
// before, so that it is not a fresh push.
func (t *Table) CheckOrder(ref catalog.Ref, wasDelivered bool) error {
	var order reconcile.Order // the zero value does not wait
	t.edit(ref, func(e *entry) {
		e.skipped = false // an earlier failure is over
		t.updateOrder(ref, e)
		if e.orderItem == nil {
			return
		}
		if e.isAwaited() {
			// A client waits for the image, so the ref skips the order. That is harmless: clients wait only at
			// embedded registries, which have no retention rules.
			return
		}
		order = t.placeInOrder(ref, e, wasDelivered)
	})

	if waits, maxWait := order.Waits(); waits {
		return &Wait{
			For:    queue.OlderTags,
			After:  maxWait,
			Reason: sentence.New("wait-older-tags", "its content is here; older tags of its repository are put first"),
		}
	}
	return nil
}

// placeInOrder collects the facts that decide whether a ref waits for older tags. The ref must be in the order,
// and e is its entry. The caller must hold t.mu.
func (t *Table) placeInOrder(ref catalog.Ref, e *entry, wasDelivered bool) reconcile.Order {
	_, wanted := t.deps.Desired.Record(ref)
	since := e.pending.GetSince().AsTime()

	// The ref is in the order, so first is not nil, and belongs to the same repository.
	first := t.firstAtOrAfter(ref.Repository)
	_, firstWanted := t.deps.Desired.Record(first.ref())
	firstSince := t.entries[first.ref()].pending.GetSince().AsTime()

	return reconcile.Order{
		Behind:      first != e.orderItem || t.expectsOlder,
		Urgent:      catalog.Urgent(wanted, t.deps.Env.Now()),
		Pending:     t.deps.Env.Since(since),
		Fresh:       !wasDelivered && t.isFresh(wanted, since),
		OldestFresh: t.isFresh(firstWanted, firstSince),
	}
}

// isFresh reports whether a record is a fresh push: a new image that was published while this site was
// following the catalog. All other records belong to the backlog. since is when the record became pending.
func (t *Table) isFresh(wanted *catalogv1.Record, since time.Time) bool {
	published := wanted.GetPublishedAt().AsTime()
	arrivedPromptly := !published.Before(t.openedAt) && since.Sub(published) < freshArrival
	if !arrivedPromptly {
		return false
	}
	// PublishedBy is "sweep" if the periodic scan of the registry found the push. Such a record counts as
	// fresh whatever the age of its image.
	return wanted.GetPublishedBy() == "sweep" || published.Sub(catalog.OrderedAt(wanted)) < freshAge
}

// ExpectOlder makes all tags in the order wait until the next call of SetReached. Call it before reading
// records from the catalog, since older records may not be pending yet.
func (t *Table) ExpectOlder() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.expectsOlder = true
}

// stopExpectingOlder ends the effect of ExpectOlder, and wakes the first tag of each repository. The caller
// must hold t.mu.
func (t *Table) stopExpectingOlder() {
	if !t.expectsOlder {
		return
	}
	t.expectsOlder = false

	// The empty name sorts before all repositories. A name with "\x00" appended sorts directly after that name, so
	// each step finds the next repository.
	for first := t.firstAtOrAfter(""); first != nil; first = t.firstAtOrAfter(first.repository + "\x00") {
		t.wakeFirst(first.repository)
	}
}

// RejoinOrder puts the failed refs back into the order. Call it before all of them are tried again. Otherwise,
// after an outage during a backlog, the remaining tags would be put in any order.
func (t *Table) RejoinOrder() {
	t.editAll(func(_ catalog.Ref, e *entry) {
		if e.pending.GetState() == Failed {
			e.skipped = false
		}
	})
}

// AwaitsOlder reports whether the order has a tag of the same repository that is older than a record.
func (t *Table) AwaitsOlder(record *catalogv1.Record) bool {
	t.mu.Lock()
	defer t.mu.Unlock()

	first := t.firstAtOrAfter(record.GetRepository())
	if first == nil || first.repository != record.GetRepository() {
		return false
	}
	isOlder := first.Compare(catalog.AgeOf(record)) > 0
	return isOlder
}
