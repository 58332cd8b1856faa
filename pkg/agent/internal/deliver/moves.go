package deliver

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/work"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/reconcile"
	"github.com/fanout-io/fanout/pkg/registry"
)

// moveSets lets one set of refs move at a time.
//
// Refs that one rollout released to this group, or withdraws from it, move together. Once the content of all
// of them is here and each is prepared, their tags are put or removed at the same time. If one fails, the others are
// put back; a registry offers nothing better. A registry that can't remove tags keeps them, and the other
// refs move without them.
type moveSets struct {
	mu     wait.Lock
	failed map[string]catalog.Ref // by rollout: the ref that failed last, which is tried first
}

// maxMovesFailed bounds failed.
const maxMovesFailed = 256

// MovingWith returns the other records that a rollout moves at this group: those that it released, or with
// back those that it withdrew.
func (dr *Deliverer) MovingWith(raw *catalogv1.Record, rollout string, back bool) []*catalogv1.Record {
	if rollout == "" {
		return nil
	}
	var out []*catalogv1.Record
	snap := dr.Node.Catalog()
	for rec := range snap.Records() {
		ref := catalog.RefOf(rec)
		if len(rec.GetReleases()) == 0 || ref == catalog.RefOf(raw) || !dr.Kept.Has(snap, ref) {
			continue
		}
		released := local.ReleaseFor(rec, dr.Config.Group)
		moves := released.GetRollout() == rollout && released.GetTarget() != nil
		if back {
			moves = local.IsWithdrawn(rec, rollout, dr.Config.Group)
		}
		if moves {
			out = append(out, rec)
		}
	}
	return out
}

// maxAwaited is how many failures of a ref end the wait of AwaitsTakenOver.
const maxAwaited = 5

// AwaitsTakenOver reports whether a tag has to wait for a ref of its rollout that a later one has taken over, and whose
// content is not here yet. Else a site that missed both would show, until then, a set that nobody has released.
func (dr *Deliverer) AwaitsTakenOver(ref catalog.Ref, raw *catalogv1.Record, rollout string) bool {
	if rollout == "" {
		return false
	}
	snap := dr.Node.Catalog()
	for rec := range snap.Records() {
		other := catalog.RefOf(rec)
		if !local.TakenOver(rec, rollout, dr.Config.Group) || !dr.Kept.Has(snap, other) || dr.Ahead.Has(rec) {
			continue
		}
		if f, _ := dr.Frozen(rec); f != nil || dr.Progress.Get(other).GetAttempts() >= maxAwaited {
			continue
		}
		dr.reportWaiting(ref, raw, "its tag moves after the content of "+other.String()+" has arrived, which a later rollout changed")
		return true
	}
	return false
}

// move is one tag that is put or removed.
type move struct {
	ref    catalog.Ref
	rec    *catalogv1.Record
	ours   string    // the digest that the tag showed before
	seenAt time.Time // when it did
	d      *delivery // nil: the tag is removed
}

// applyMove prepares a move, waits until all of its set may start, and changes the tag.
func (dr *Deliverer) applyMove(ctx context.Context, m *move, start func(context.Context) error) error {
	if m.d != nil {
		m.d.start = start
		return m.d.carryOut(ctx)
	}
	if err := start(ctx); err != nil {
		return err
	}
	return dr.RemoveTag(ctx, m.ref, m.rec, m.ours)
}

// MoveTogether moves the tag of a record together with those of other records of its rollout.
func (dr *Deliverer) MoveTogether(
	ctx context.Context, ref catalog.Ref, raw *catalogv1.Record, ours, rollout string, with []*catalogv1.Record,
) error {
	if err := dr.FetchAhead(ctx, ref); err != nil {
		return err
	}
	for _, o := range with {
		if !dr.Ahead.Has(o) {
			dr.reportWaiting(ref, raw, "its content is here; its tag moves together with "+catalog.RefOf(o).String()+
				", whose content is not here yet")
			return nil
		}
	}
	for _, o := range with {
		if f, until := dr.Frozen(o); f != nil {
			return dr.KeepFrozen(ctx, ref, raw, dr.Project(raw), ours, f, until)
		}
	}
	if err := dr.moves.mu.Lock(ctx); err != nil {
		return err
	}
	defer dr.moves.mu.Unlock()
	set, err := dr.planMoves(ctx, append([]*catalogv1.Record{raw}, with...))
	if err != nil {
		return err
	}
	slices.SortFunc(set, func(x, y *move) int { return x.ref.Compare(y.ref) })
	moved, unsupported, err := dr.applyMoves(ctx, ref, rollout, set)
	if err != nil {
		return err
	}
	delete(dr.moves.failed, rollout)
	for _, m := range moved {
		if m.d == nil {
			dr.Events.Normal("Removed", m.ref.String(), "taken back by rollout "+rollout)
		} else {
			dr.Counts.Delivered(m.seenAt)
			dr.Events.Normal("Delivered", m.ref.String(), fmt.Sprintf("%s, revision %d, by rollout %s",
				m.rec.GetTarget().GetDigest(), m.rec.GetRevision(), rollout))
		}
		if err := dr.MarkDelivered(m.ref, m.rec, m.seenAt); err != nil {
			return err
		}
	}
	return unsupported
}

// applyMoves moves a set of tags, and returns those that moved. When one fails, it puts the others back. The one that
// failed last time goes first, so that a registry that refuses one tag for good does not show the others for a moment
// at each attempt. unsupported is the registry's error if it can't remove the tag of ref itself.
func (dr *Deliverer) applyMoves(
	ctx context.Context, ref catalog.Ref, rollout string, set []*move,
) (moved []*move, unsupported, err error) {
	first := slices.IndexFunc(set, func(m *move) bool { return m.ref == dr.moves.failed[rollout] })
	line := newStartLine(len(set), first)
	errs := make([]error, len(set))
	var moving sync.WaitGroup
	for i, m := range set {
		moving.Go(func() {
			errs[i] = line.run(ctx, i, func(start func(context.Context) error) error { return dr.applyMove(ctx, m, start) })
		})
	}
	moving.Wait()
	failed := -1
	for i, m := range set {
		switch {
		case errs[i] == nil:
			moved = append(moved, m)
		case m.d == nil && errors.Is(errs[i], registry.ErrUnsupported):
			if m.ref == ref {
				unsupported = errs[i]
			}
		case failed < 0 || errors.Is(errs[failed], errNotStarted):
			failed = i
		}
	}
	if failed < 0 {
		return moved, unsupported, nil
	}
	if dr.moves.failed == nil || len(dr.moves.failed) > maxMovesFailed {
		dr.moves.failed = map[string]catalog.Ref{}
	}
	m, err := set[failed], errs[failed]
	dr.moves.failed[rollout] = m.ref
	dr.putBackAll(ctx, moved)
	if m.ref != ref {
		dr.Queue.Add(work.Key{Repository: m.ref.Repository, Tag: m.ref.Tag})
		err = fmt.Errorf("its tag moves together with %s: %w", m.ref, err)
	}
	return nil, nil, err
}

func (dr *Deliverer) reportWaiting(ref catalog.Ref, rec *catalogv1.Record, why string) {
	dr.Progress.Update(ref, func(p *treev1.PendingRef) {
		p.Revision, p.State, p.Reason, p.BytesLeft, p.NextAttempt = rec.GetRevision(), "waiting", why, 0, nil
		p.Trouble = causes.MovesTogether()
	}, true)
}

// planMoves returns the moves that the records still need. It leaves out tags that were changed in this
// registry: those are reconciled one by one.
func (dr *Deliverer) planMoves(ctx context.Context, records []*catalogv1.Record) ([]*move, error) {
	var out []*move
	for _, raw := range records {
		m := &move{ref: catalog.RefOf(raw), rec: dr.Project(raw), seenAt: time.Now()}
		if now, _ := dr.Record(m.ref); now.GetRevision() != raw.GetRevision() {
			return nil, causes.ErrChanged
		}
		if err := dr.Node.CheckRecord(raw); err != nil {
			return nil, fmt.Errorf("%s moves together with other refs: %w", m.ref, err)
		}
		st, _, err := dr.Store.RefState(m.ref.String())
		if err != nil {
			return nil, err
		}
		if m.ours, err = dr.Observe(ctx, m.ref); err != nil {
			return nil, err
		}
		switch v := reconcile.Merge(dr.history.MergeInput(m.ref, m.rec, st, m.ours)); {
		case v.Action == reconcile.Deliver && m.ours != catalog.TagDigest(m.rec):
			m.d = newDelivery(dr, m.ref, m.rec, m.ours)
		case v.Action != reconcile.Remove:
			continue
		}
		out = append(out, m)
	}
	return out, nil
}

// putBackAll makes moved tags show again what they showed before. A tag for which that fails stays as it is
// until the whole set is delivered.
func (dr *Deliverer) putBackAll(ctx context.Context, set []*move) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), local.ProposeTimeout) // also when the agent stops
	defer cancel()
	for _, m := range slices.Backward(set) {
		if err := dr.putBackOne(ctx, m); err != nil {
			dr.Logger.Warn("putting back a tag failed; another ref of its rollout could not move",
				"ref", m.ref.String(), "digest", m.ours, "error", err)
			dr.ReportError("NotPutBack", m.ref.String(), "", err)
			continue
		}
		dr.reportWaiting(m.ref, m.rec, "put back: another ref that moves together with it failed")
	}
}

func (dr *Deliverer) putBackOne(ctx context.Context, m *move) error {
	if m.ours == "" {
		err := dr.Registry.DeleteTag(ctx, m.ref.Repository, m.ref.Tag)
		if errors.Is(err, registry.ErrNotFound) {
			return nil
		}
		return err
	}
	old, err := dr.Registry.Manifest(ctx, m.ref.Repository, m.ours)
	if err != nil {
		return err
	}
	st, _, err := dr.Store.RefState(m.ref.String())
	if err != nil {
		return err
	}
	st.Intent, st.IntentRevision = m.ours, st.BaseRevision
	if err := dr.Store.PutRefState(m.ref.String(), st); err != nil {
		return err
	}
	return dr.Registry.PutManifest(ctx, m.ref.Repository, m.ref.Tag, old)
}
