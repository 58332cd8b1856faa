package refs

import (
	"strings"
	"time"

	"github.com/tidwall/btree"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/work"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// Retention rules keep what was pushed last, so a site puts the tags of a repository oldest first. The releases
// that are on their way stand in a line. One whose content is here waits until it is the first of its repository.
// A release that has failed, or that waits for anything but the link, is not in the line.

const (
	// freshWait is how long a fresh push waits for other fresh pushes. It does not wait for a backlog.
	freshWait = 10 * time.Second
	// freshArrival is how soon after its publication the record of a fresh push reaches a site.
	freshArrival = 30 * time.Second
	// freshAge is how old an image that a user publishes may be, if it is to count as a fresh push.
	freshAge = time.Hour
)

// newLine returns a line of records, sorted by repository and then oldest first.
func newLine() *btree.BTreeG[*catalogv1.Record] {
	return btree.NewBTreeGOptions(func(a, b *catalogv1.Record) bool {
		if c := strings.Compare(a.GetRepository(), b.GetRepository()); c != 0 {
			return c < 0
		}
		if a.GetTag() == "" || b.GetTag() == "" { // the search for the first of a repository
			return b.GetTag() != ""
		}
		return catalog.CompareAge(a, b) > 0
	}, btree.Options{NoLocks: true})
}

// firstInLine returns the oldest record of a repository in the line, or nil.
func (t *Table) firstInLine(repo string) (first *catalogv1.Record) {
	t.line.Ascend(&catalogv1.Record{Repository: repo}, func(rec *catalogv1.Record) bool {
		if rec.GetRepository() == repo {
			first = rec
		}
		return false
	})
	return first
}

// updateLine makes the line follow a change of an entry.
func (t *Table) updateLine(ref catalog.Ref, e *entry) {
	p, was := e.pending, e.inLine
	if p == nil {
		e.aside, e.parked = false, e.parked&^untilFirst
	}
	switch {
	case p == nil || e.aside || p.GetAhead() || isLeft(p.GetState()) || !catalog.IsRelease(ref.Tag):
		e.inLine = nil
	case was == nil || was.GetRevision() < p.GetRevision():
		if _, e.inLine = t.deps.Desired.Record(ref); e.inLine.GetDeleted() {
			e.inLine = nil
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
	if first := t.firstInLine(repo); first != nil && !t.receiving {
		if e := t.few[catalog.RefOf(first)]; e != nil && e.parked&untilFirst != 0 {
			e.parked &^= untilFirst // it is still pending, so only the index "few" is out of date, until its next edit
			t.deps.Queue.Add(work.KeyOf(catalog.RefOf(first)))
		}
	}
}

// WaitInLine reports whether the tag of a ref, whose content is here, must wait for an older one. Then the ref
// is Waiting, and comes back into the queue by itself. again means that the registry had the image before.
func (t *Table) WaitInLine(ref catalog.Ref, again bool) (waits bool) {
	t.edit(ref, func(e *entry) {
		e.aside, e.parked = false, e.parked&^untilFirst // an earlier failure is over
		if t.updateLine(ref, e); e.inLine == nil {
			return
		}
		first := t.firstInLine(ref.Repository)
		if first == e.inLine && !t.receiving || catalog.Urgent(e.inLine, time.Now()) {
			return
		}
		if since := e.pending.GetSince().AsTime(); !again && t.isFresh(e.inLine, since) {
			left := freshWait - time.Since(since)
			if left <= 0 || !t.isFresh(first, t.pending[catalog.RefOf(first).String()].GetSince().AsTime()) {
				return
			}
			t.deps.Queue.Later(work.KeyOf(ref), left)
		}
		waits = true
		e.parked |= untilFirst
		e.pending = t.changed(ref, e.pending, func(p *treev1.PendingRef) {
			p.State, p.Trouble, p.Attempts, p.BytesLeft = Waiting, nil, 0, 0
			p.Reason = "its content is here; older tags of its repository are put first"
		})
	})
	return waits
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
	for ref := range t.few {
		t.wakeFirst(ref.Repository)
	}
}

// Rejoin puts the refs that have failed back into the line, before all of them are tried again. Otherwise an outage
// during a fill would end its order.
func (t *Table) Rejoin() {
	t.editAll(func(_ catalog.Ref, e *entry) { e.aside = e.aside && e.pending.GetState() != Failed })
}

// stepAside takes a pending ref out of the line.
func (t *Table) stepAside(ref catalog.Ref) { t.edit(ref, func(e *entry) { e.aside = true }) }
