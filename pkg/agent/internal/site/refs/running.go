package refs

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync/atomic"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/reconcile"
)

// running is a delivery in progress. If it is ended, the spool keeps its pieces.
type running struct {
	stop     context.CancelCauseFunc
	record   *catalogv1.Record // when it began
	wanted   *catalogv1.Record // what it delivers
	priority transferv1.Priority
	image    string // the digest that it fetches
	ahead    bool   // the tag does not move
	pausedAt int64  // what was left when it last paused, or 0

	left     atomic.Int64 // the bytes that it still has to fetch; 0 before its first plan
	replaced atomic.Bool  // it continues, although a newer image is wanted in its place
	leads    atomic.Bool  // see chooseLead
	advanced atomic.Bool  // some of its bytes have arrived
	paused   atomic.Bool  // see paused.go
}

// WhileKept calls deliver for a record, with a context that Retain and the methods in this file can end. Then it
// returns causes.ErrChanged. ahead means that the tag does not move.
func (t *Table) WhileKept(ctx context.Context, wanted *catalogv1.Record, ahead bool, deliver func(context.Context) error) error {
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	ref := catalog.RefOf(wanted)
	r := &running{stop: stop, wanted: wanted, image: wanted.GetTarget().GetDigest(), ahead: ahead}
	r.record, _ = t.deps.Desired.Catalog().Get(ref)
	r.priority, _ = t.Priority(ref)
	var resumes bool
	t.edit(ref, func(e *entry) {
		resumes = r.inherit(e.running)
		e.running = r
	})
	// An earlier change has found no delivery to end.
	record, _ := t.deps.Desired.Catalog().Get(ref)
	outdated := record.GetRevision() > wanted.GetRevision() || catalog.Optional(record) || !t.deps.Desired.Keeps(ref)
	err := causes.ErrChanged
	if resumes || !outdated {
		r.replaced.Store(outdated)
		err = deliver(ctx)
	}
	t.edit(ref, func(e *entry) {
		r.paused.Store(ctx.Err() == nil && r.pausesFor(err))
		if e.running == r && !r.paused.Load() {
			e.running = nil
		}
	})
	if r.replaced.Load() && !r.paused.Load() {
		t.deps.Queue.Add(queue.KeyOf(ref)) // its tag may have to go again
	}
	if !errors.Is(context.Cause(ctx), causes.ErrUnkept) {
		return err
	}
	return causes.ErrChanged
}

// WhilePutting calls put, which Supersede and Interrupt do not end. A registry may carry out a cancelled request
// later, after the next one for the same tag.
func (t *Table) WhilePutting(ref catalog.Ref, put func() error) error {
	t.edit(ref, func(e *entry) { e.putting = true })
	defer t.edit(ref, func(e *entry) { e.putting = false })
	return put()
}

// IsRunning reports whether a ref is being delivered. It need not be pending: see ReviewKept.
func (t *Table) IsRunning(ref catalog.Ref) bool { return t.get(ref).running != nil }

// Unkeep ends the delivery of a ref whose image must not arrive, if there is one.
func (t *Table) Unkeep(ref catalog.Ref) { t.edit(ref, (*entry).endDelivery) }

// Interrupt makes the delivery of a ref begin again, whether it is running or waits for a permit.
func (t *Table) Interrupt(ref catalog.Ref) {
	t.edit(ref, (*entry).interrupt)
	t.deps.Queue.Add(queue.KeyOf(ref))
}

func (e *entry) interrupt() {
	if !e.putting {
		e.endDelivery()
	}
}

func (e *entry) endDelivery() {
	if e.running.isPaused() {
		e.running = nil
	} else if e.running != nil {
		e.running.stop(causes.ErrUnkept)
	}
}

// Supersede ends the delivery of an earlier record of a ref, if a new record must not wait for it.
func (t *Table) Supersede(record *catalogv1.Record) {
	ref := catalog.RefOf(record)
	if r := t.get(ref).running; r != nil && r.record.GetRevision() != record.GetRevision() && t.supersedes(record, r) {
		t.edit(ref, (*entry).interrupt)
	}
}

func (t *Table) supersedes(record *catalogv1.Record, r *running) bool {
	next := catalog.TagDigest(t.deps.Desired.Project(record))
	p, _ := t.Priority(catalog.RefOf(record))
	return reconcile.Successor{
		SameImage:   next == catalog.TagDigest(t.deps.Desired.Project(r.record)),
		Ahead:       r.ahead,
		StillNeeded: t.deps.Desired.Needs(record, r.image),
		Outranks:    p > r.priority || p == transferv1.Priority_PRIORITY_URGENT,
		NoNewImage:  next == "" || desired.HasContent(r.record, next) || t.shows(record.GetRepository(), next),
	}.Interrupts()
}

// ReviewMoved ends the delivery of a ref whose tag has moved, if the new image has fewer bytes left to fetch. lacks is
// that number.
func (t *Table) ReviewMoved(ref catalog.Ref, lacks int64) {
	if r := t.get(ref).running; r != nil {
		t.replace(ref, r, reconcile.Successor{Sooner: lacks < r.left.Load()})
	}
}

// ReviewKept ends or demotes the delivery of a ref if newer tags have taken its place. Of the images that the group no
// longer keeps, one in each repository may continue, and gets its tag. Otherwise nothing would arrive while builds come
// faster than the link carries them.
func (t *Table) ReviewKept(ref catalog.Ref) {
	view, r := t.deps.Desired, t.get(ref).running
	if r == nil {
		return
	}
	if view.Keeps(ref) {
		t.demoteIfPassed(ref, r)
		t.chooseLead(ref, r)
		return
	}
	record, _ := view.Record(ref)
	if record == nil || !catalog.IsRelease(ref.Tag) || !view.SelectedAt(t.deps.Group, ref) {
		t.Unkeep(ref)
		return
	}
	t.replace(ref, r, reconcile.Successor{Ahead: r.ahead, NoNewImage: t.showsNewer(r.record), Sooner: t.hasRival(ref, r)})
}

// replace ends a delivery that has a successor, or lets it continue.
func (t *Table) replace(ref catalog.Ref, r *running, s reconcile.Successor) {
	ends := s.Interrupts()
	r.replaced.Store(!ends)
	t.edit(ref, func(e *entry) {
		if ends && e.running == r {
			e.interrupt()
		}
	})
}

// hasRival reports whether another image of the repository will arrive sooner than that of a delivery, and is newer or
// was replaced, too. Of two that lack the same, the older one has been on its way for longer.
func (t *Table) hasRival(ref catalog.Ref, r *running) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, other := range t.competitors(ref, r) {
		age := catalog.CompareAge(other.record, r.record)
		isNewer := age < 0
		isOlder := age > 0
		theirs := other.left.Load()
		ours := r.left.Load()
		arrivesFirst := theirs < ours || (theirs == ours && isOlder)
		if arrivesFirst && (isNewer || other.replaced.Load()) {
			return true
		}
	}
	return false
}

// chooseLead notes whether a push lacks the least among several of its repository. Of two that lack the same, the newer leads.
func (t *Table) chooseLead(ref catalog.Ref, r *running) {
	if r.priority != transferv1.Priority_PRIORITY_PUSH {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	others := t.competitors(ref, r)
	leads := len(others) > 0 && t.deliveries[ref] == r && t.entries[ref].earlier == 0
	for name, other := range others {
		sooner := cmp.Or(cmp.Compare(other.left.Load(), r.left.Load()), catalog.CompareAge(other.record, r.record)) < 0
		if sooner && other.priority == r.priority && t.entries[name].earlier == 0 {
			leads = false
		}
	}
	r.leads.Store(leads)
}

// competitors returns the deliveries that fetch other releases for the repository of one. The caller holds Table.mu.
func (t *Table) competitors(ref catalog.Ref, r *running) map[catalog.Ref]*running {
	found := map[catalog.Ref]*running{}
	for name, other := range t.deliveries {
		isOtherRelease := name.Repository == ref.Repository && catalog.IsRelease(name.Tag) && other.image != r.image
		if isOtherRelease && !other.ahead && other.left.Load() > 0 {
			found[name] = other
		}
	}
	return found
}

// showsNewer reports whether this site has delivered a release of a record's repository that is newer than it.
func (t *Table) showsNewer(than *catalogv1.Record) bool {
	view := t.deps.Desired
	for record := range view.Catalog().Repository(than.GetRepository()) {
		if !catalog.IsRelease(record.GetTag()) || catalog.CompareAge(record, than) >= 0 {
			continue
		}
		image := catalog.TagDigest(view.Project(record))
		if image == "" || desired.HasContent(than, image) {
			continue
		}
		if st, err := t.Stored(catalog.RefOf(record)); err == nil && st.Base == image {
			return true
		}
	}
	return false
}

// shows reports whether this site has delivered an image to some tag of a repository.
func (t *Table) shows(repo, digest string) bool {
	view := t.deps.Desired
	return slices.ContainsFunc(view.Naming(view.Catalog(), repo, digest), func(record *catalogv1.Record) bool {
		st, err := t.Stored(catalog.RefOf(record))
		return err == nil && st.Shows() && st.Base == digest
	})
}
