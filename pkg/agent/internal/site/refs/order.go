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

// Retention rules keep what was pushed last, so a site puts the tags of a repository oldest first. The releases
// that are on their way are kept in that order. One whose content is here waits until it is the first of its repository.
// A release is skipped if it has failed by itself, or waits for a person, a rollout or another member.

const (
	// freshArrival is how soon after its publication the record of a fresh push reaches a site.
	freshArrival = 30 * time.Second
	// freshAge is how old an image that a user publishes may be, if it is to count as a fresh push.
	freshAge = time.Hour
)

// position is what the order keeps of a record.
type position struct {
	repository string
	catalog.Age
}

func (p *position) ref() catalog.Ref { return catalog.Ref{Repository: p.repository, Tag: p.Tag} }

// newOrder returns an empty order, sorted by repository and then oldest first.
func newOrder() sorted.Set[*position] {
	return sorted.New(func(a, b *position) bool {
		if c := strings.Compare(a.repository, b.repository); c != 0 {
			return c < 0
		}
		if a.Tag == "" || b.Tag == "" { // the search for the first of a repository
			return b.Tag != ""
		}
		return a.Compare(b.Age) > 0
	})
}

// firstFrom returns the oldest release of a repository in the order. If it has none, that is the one of the next
// repository, or nil.
func (t *Table) firstFrom(repo string) (first *position) {
	t.order.Ascend(&position{repository: repo}, func(p *position) bool {
		first = p
		return false
	})
	return first
}

// updateOrder makes the order follow a change of an entry.
func (t *Table) updateOrder(ref catalog.Ref, e *entry) {
	pending := e.pending
	oldPosition := e.position
	if pending == nil {
		e.skipped = false
	}
	if e.demotedRevision != pending.GetRevision() {
		e.demotedRevision = 0
	}
	overtakable := e.skipped || e.demotedRevision != 0 || pending.GetAhead() || isLeftAsIs(pending.GetState())
	switch {
	case pending == nil || overtakable || !catalog.IsRelease(ref.Tag):
		e.position = nil
	case oldPosition == nil || oldPosition.Revision < pending.GetRevision():
		e.position = nil
		if _, wanted := t.deps.Desired.Record(ref); wanted != nil && !wanted.GetDeleted() {
			e.position = &position{ref.Repository, catalog.AgeOf(wanted)}
			if len(wanted.GetHistory()) > 0 {
				t.movedTags = append(t.movedTags, e.position)
			}
		}
	}
	if e.position == oldPosition {
		return
	}
	if oldPosition != nil {
		t.order.Delete(oldPosition)
	}
	if e.position != nil {
		t.order.Set(e.position)
	}
	if oldPosition != nil {
		t.wakeFirst(ref.Repository)
	}
}

// wakeFirst queues the first of a repository in the order, if it waits for that.
func (t *Table) wakeFirst(repo string) {
	if first := t.firstFrom(repo); first != nil && first.repository == repo && !t.expectsOlder {
		t.deps.Queue.WakeKey(queue.OlderTags, queue.KeyOf(first.ref()))
	}
}

// CheckOrder returns a *Wait if the tag of a ref, whose content is here, must wait for an older one. again means that the
// registry had the image before.
func (t *Table) CheckOrder(ref catalog.Ref, wasDelivered bool) error {
	var order reconcile.Order
	t.edit(ref, func(e *entry) {
		e.skipped = false // an earlier failure is over
		t.updateOrder(ref, e)
		if e.position == nil {
			return
		}
		if e.isAwaited() {
			return // only embedded registries have such images, and they have no retention rules
		}
		first := t.firstFrom(ref.Repository)
		since := e.pending.GetSince().AsTime()
		_, wanted := t.deps.Desired.Record(ref)
		_, oldest := t.deps.Desired.Record(first.ref())
		order = reconcile.Order{
			Behind:      first != e.position || t.expectsOlder,
			Urgent:      catalog.Urgent(wanted, t.deps.Env.Now()),
			Pending:     t.deps.Env.Since(since),
			Fresh:       !wasDelivered && t.isFresh(wanted, since),
			OldestFresh: t.isFresh(oldest, t.entries[first.ref()].pending.GetSince().AsTime()),
		}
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

// isFresh reports whether a record that has been pending since a time is a push that came while this site was
// following the catalog. Other records fill the site.
func (t *Table) isFresh(wanted *catalogv1.Record, since time.Time) bool {
	published := wanted.GetPublishedAt().AsTime()
	return !published.Before(t.openedAt) && since.Sub(published) < freshArrival &&
		(wanted.GetPublishedBy() == "sweep" || published.Sub(catalog.OrderedAt(wanted)) < freshAge)
}

// ExpectOlder makes all tags wait until the next Reach, since older records may not be pending yet.
func (t *Table) ExpectOlder() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.expectsOlder = true
}

// stopExpectingOlder ends ExpectOlder.
func (t *Table) stopExpectingOlder() {
	if !t.expectsOlder {
		return
	}
	t.expectsOlder = false
	for first := t.firstFrom(""); first != nil; first = t.firstFrom(first.repository + "\x00") {
		t.wakeFirst(first.repository)
	}
}

// RejoinOrder puts the refs that have failed back into the order, before all of them are tried again. Otherwise an outage
// during a fill would end its order.
func (t *Table) RejoinOrder() {
	t.editAll(func(_ catalog.Ref, e *entry) { e.skipped = e.skipped && e.pending.GetState() != Failed })
}

// AwaitsOlder reports whether a release that is older than a record is on its way.
func (t *Table) AwaitsOlder(record *catalogv1.Record) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	first := t.firstFrom(record.GetRepository())
	return first != nil && first.repository == record.GetRepository() && first.Compare(catalog.AgeOf(record)) > 0
}
