package refs

import (
	"strings"
	"time"

	"github.com/tidwall/btree"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/queue"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/reconcile"
)

// Retention rules keep what was pushed last, so a site puts the tags of a repository oldest first. The releases
// that are on their way stand in a line. One whose content is here waits until it is the first of its repository.
// A release that has failed, or that waits for anything but the link, is not in the line.

const (
	// freshArrival is how soon after its publication the record of a fresh push reaches a site.
	freshArrival = 30 * time.Second
	// freshAge is how old an image that a user publishes may be, if it is to count as a fresh push.
	freshAge = time.Hour
)

// place is what the line keeps of a record.
type place struct {
	repository string
	catalog.Age
}

func (p *place) ref() catalog.Ref { return catalog.Ref{Repository: p.repository, Tag: p.Tag} }

// newLine returns a line, sorted by repository and then oldest first.
func newLine() *btree.BTreeG[*place] {
	return btree.NewBTreeGOptions(func(a, b *place) bool {
		if c := strings.Compare(a.repository, b.repository); c != 0 {
			return c < 0
		}
		if a.Tag == "" || b.Tag == "" { // the search for the first of a repository
			return b.Tag != ""
		}
		return a.Compare(b.Age) > 0
	}, btree.Options{NoLocks: true})
}

// firstFrom returns the oldest release of a repository in the line. If it has none, that is the one of the next
// repository, or nil.
func (t *Table) firstFrom(repo string) (first *place) {
	t.line.Ascend(&place{repository: repo}, func(p *place) bool {
		first = p
		return false
	})
	return first
}

// updateLine makes the line follow a change of an entry.
func (t *Table) updateLine(ref catalog.Ref, e *entry) {
	p, was := e.pending, e.inLine
	if p == nil {
		e.aside = false
	}
	switch {
	case p == nil || e.aside || p.GetAhead() || isLeft(p.GetState()) || !catalog.IsRelease(ref.Tag):
		e.inLine = nil
	case was == nil || was.Revision < p.GetRevision():
		e.inLine = nil
		if _, rec := t.deps.Desired.Record(ref); rec != nil && !rec.GetDeleted() {
			e.inLine = &place{ref.Repository, catalog.AgeOf(rec)}
		}
	}
	if e.inLine == was {
		return
	}
	if was != nil {
		t.line.Delete(was)
	}
	if e.inLine != nil {
		t.line.Set(e.inLine)
	}
	if was != nil {
		t.wakeFirst(ref.Repository)
	}
}

// wakeFirst queues the first of a repository in the line, if it waits for that.
func (t *Table) wakeFirst(repo string) {
	if first := t.firstFrom(repo); first != nil && first.repository == repo && !t.receiving {
		t.deps.Queue.WakeKey(queue.OlderTags, queue.KeyOf(first.ref()))
	}
}

// CheckOrder returns a *Wait if the tag of a ref, whose content is here, must wait for an older one. again means that the
// registry had the image before.
func (t *Table) CheckOrder(ref catalog.Ref, again bool) error {
	var o reconcile.Order
	t.edit(ref, func(e *entry) {
		e.aside = false // an earlier failure is over
		if t.updateLine(ref, e); e.inLine == nil {
			return
		}
		first, since := t.firstFrom(ref.Repository), e.pending.GetSince().AsTime()
		_, rec := t.deps.Desired.Record(ref)
		_, oldest := t.deps.Desired.Record(first.ref())
		o = reconcile.Order{
			Behind: first != e.inLine || t.receiving, Urgent: catalog.Urgent(rec, time.Now()), Pending: time.Since(since),
			Fresh:       !again && t.isFresh(rec, since),
			OldestFresh: t.isFresh(oldest, t.entries[first.ref()].pending.GetSince().AsTime()),
		}
	})
	if waits, atMost := o.Waits(); waits {
		return &Wait{For: queue.OlderTags, After: atMost, Reason: "its content is here; older tags of its repository are put first"}
	}
	return nil
}

// isFresh reports whether a record that has been pending since a time is a push that came while this site was
// following the catalog. Other records fill the site.
func (t *Table) isFresh(rec *catalogv1.Record, since time.Time) bool {
	published := rec.GetPublishedAt().AsTime()
	return !published.Before(t.opened) && since.Sub(published) < freshArrival &&
		(rec.GetPublishedBy() == "sweep" || published.Sub(catalog.OrderedAt(rec)) < freshAge)
}

// ExpectOlder keeps all tags in the line until the next Reach, since older records may not be pending yet.
func (t *Table) ExpectOlder() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.receiving = true
}

// endReceiving ends ExpectOlder.
func (t *Table) endReceiving() {
	if !t.receiving {
		return
	}
	t.receiving = false
	for first := t.firstFrom(""); first != nil; first = t.firstFrom(first.repository + "\x00") {
		t.wakeFirst(first.repository)
	}
}

// Rejoin puts the refs that have failed back into the line, before all of them are tried again. Otherwise an outage
// during a fill would end its order.
func (t *Table) Rejoin() {
	t.editAll(func(_ catalog.Ref, e *entry) { e.aside = e.aside && e.pending.GetState() != Failed })
}

// AwaitsOlder reports whether a release that is older than a record is on its way.
func (t *Table) AwaitsOlder(record *catalogv1.Record) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	first := t.firstFrom(record.GetRepository())
	return first != nil && first.repository == record.GetRepository() && first.Compare(catalog.AgeOf(record)) > 0
}
