package refs

import (
	"context"
	"errors"
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/status/causes"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/reconcile"
)

// running is a delivery in progress. If it is ended, the spool keeps its pieces.
type running struct {
	stop     context.CancelCauseFunc
	record   *catalogv1.Record // when it began
	priority transferv1.Priority
	ahead    string // the digest that it fetches ahead of the tag; empty: it moves the tag
}

// WhileKept calls deliver for a record, with a context that Unkeep, Supersede, Interrupt and Retain end. Then it
// returns causes.ErrChanged. ahead means that the tag does not move.
func (t *Table) WhileKept(ctx context.Context, wanted *catalogv1.Record, ahead bool, deliver func(context.Context) error) error {
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	ref, r := catalog.RefOf(wanted), &running{stop: stop}
	r.record, _ = t.deps.Desired.Catalog().Get(ref)
	if r.priority, _ = t.Priority(ref); ahead {
		r.ahead = wanted.GetTarget().GetDigest()
	}
	t.edit(ref, func(e *entry) { e.running = r })
	defer t.edit(ref, func(e *entry) {
		if e.running == r {
			e.running = nil
		}
	})
	// An earlier change has found no delivery to end.
	record, _ := t.deps.Desired.Catalog().Get(ref)
	if record.GetRevision() > wanted.GetRevision() || catalog.Optional(record) || !t.deps.Desired.Keeps(ref) {
		return causes.ErrChanged
	}
	if err := deliver(ctx); !errors.Is(context.Cause(ctx), causes.ErrUnkept) {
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

// Unkeep ends the delivery of a ref that the group no longer keeps, if there is one.
func (t *Table) Unkeep(ref catalog.Ref) {
	if r := t.get(ref).running; r != nil {
		r.stop(causes.ErrUnkept)
	}
}

// Interrupt makes the delivery of a ref begin again, whether it is running or waits for a permit.
func (t *Table) Interrupt(ref catalog.Ref) {
	t.edit(ref, (*entry).interrupt)
	t.deps.Queue.Add(queue.KeyOf(ref))
}

func (e *entry) interrupt() {
	if e.running != nil && !e.putting {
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
		SameImage: next == catalog.TagDigest(t.deps.Desired.Project(r.record)),
		Ahead:     r.ahead != "", StillNeeded: desired.HasContent(record, r.ahead),
		Outranks:   p > r.priority || p == transferv1.Priority_PRIORITY_URGENT,
		NoNewImage: next == "" || desired.HasContent(r.record, next) || t.shows(record.GetRepository(), next),
	}.Interrupts()
}

// shows reports whether this site has delivered an image to some tag of a repository.
func (t *Table) shows(repo, digest string) bool {
	view := t.deps.Desired
	return slices.ContainsFunc(view.Naming(view.Catalog(), repo, digest), func(record *catalogv1.Record) bool {
		st, err := t.Stored(catalog.RefOf(record))
		return err == nil && st.Shows() && st.Base == digest
	})
}
