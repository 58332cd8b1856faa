package deliver

import (
	"context"
	"fmt"
	"slices"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/work"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// A person can have frozen groups follow a rollback. Then the tags that show its images go back to those from before the
// rollout, all at once. Whatever was released since waits for the end of the freeze, like everything else.

// GoBack has a frozen tag go back, with the others of its rollout. It returns false if the tag stays as it is.
func (dr *Deliverer) GoBack(ctx context.Context, ref catalog.Ref, raw *catalogv1.Record) (back bool, err error) {
	lead, err := dr.planReturn(ctx, raw)
	if lead == nil || err != nil {
		return false, err
	}
	dr.FrozenRefs.Add(ref) // when the freeze ends, it need not go back
	if err := dr.CheckTurn(ctx, ref, lead.rec); err != nil {
		return true, err
	}
	rollout, with := dr.returningWith(ref, lead.ours)
	records := append([]*catalogv1.Record{raw}, with...)
	for _, rec := range records {
		if err := dr.fetchBefore(ctx, rec); err != nil {
			return true, together(ref, catalog.RefOf(rec), err)
		}
	}
	if err := dr.moves.mu.Lock(ctx); err != nil {
		return true, err
	}
	defer dr.moves.mu.Unlock()
	var set []*move
	for _, rec := range records {
		m, err := dr.planReturn(ctx, rec)
		if err != nil {
			return true, together(ref, catalog.RefOf(rec), err)
		}
		if m != nil {
			set = append(set, m)
		}
	}
	if len(set) == 0 {
		dr.Queue.Add(work.Key{Repository: ref.Repository, Tag: ref.Tag}) // it went with another, or the freeze has ended
		return true, nil
	}
	slices.SortFunc(set, func(x, y *move) int { return x.ref.Compare(y.ref) })
	moved, unsupported, err := dr.applyMoves(ctx, ref, rollout, set)
	if err != nil {
		return true, err
	}
	delete(dr.moves.failed, rollout)
	for _, m := range moved {
		if err := dr.noteReturn(m, rollout); err != nil {
			return true, err
		}
	}
	return true, unsupported
}

func together(ref, other catalog.Ref, err error) error {
	if ref == other {
		return err
	}
	return fmt.Errorf("its tag goes back together with %s: %w", other, err)
}

// returningWith returns the other records that a rollback names together with a tag that shows ours.
func (dr *Deliverer) returningWith(ref catalog.Ref, ours string) (rollout string, with []*catalogv1.Record) {
	snap, seen := dr.Node.Catalog(), map[catalog.Ref]bool{ref: true}
	for _, f := range snap.Freezes(time.Now()) {
		for _, x := range f.GetExceptions() {
			if !slices.ContainsFunc(x.GetReturns(), func(r *catalogv1.FrozenReturn) bool {
				return r.GetRepository() == ref.Repository && r.GetTag() == ref.Tag && r.GetDigest() == ours
			}) {
				continue
			}
			rollout = x.GetRollout()
			for _, r := range x.GetReturns() {
				other := catalog.Ref{Repository: r.GetRepository(), Tag: r.GetTag()}
				if rec, ok := snap.Get(other); ok && !seen[other] {
					seen[other], with = true, append(with, rec)
				}
			}
		}
	}
	return rollout, with
}

// planReturn returns the move of a frozen tag that goes back; nil: it stays. It never shows what its record does not know,
// nor replaces what somebody pushed here.
func (dr *Deliverer) planReturn(ctx context.Context, raw *catalogv1.Record) (*move, error) {
	ref := catalog.RefOf(raw)
	if dr.Shadows(ref.Repository) || !dr.Kept.Has(dr.Node.Catalog(), ref) {
		return nil, nil
	}
	seenAt := time.Now()
	ours, err := dr.Observe(ctx, ref)
	if err != nil {
		return nil, err
	}
	st, _, err := dr.Store.RefState(ref.String())
	if err != nil {
		return nil, err
	}
	before, back := dr.PastFreezes(raw, ours)
	if !back || ours != st.Base && ours != st.Intent || before != "" && !dr.knows(raw, before) {
		return nil, nil
	}
	if err := dr.Node.CheckRecord(raw); err != nil {
		return nil, err
	}
	m := &move{ref: ref, ours: ours, seenAt: seenAt, rec: &catalogv1.Record{
		Repository: ref.Repository, Tag: ref.Tag, Target: &catalogv1.Descriptor{Digest: before}, Revision: raw.GetRevision(),
		PublishedAt: raw.GetPublishedAt(), MaxFreeze: raw.GetMaxFreeze(),
	}}
	if before == "" {
		m.rec.Deleted, m.rec.Target.Digest = true, ours
	} else {
		m.d = newDelivery(dr, ref, m.rec, ours)
	}
	return m, nil
}

// knows reports whether a record has, or had, an image. Only that can be requested from other sites.
func (dr *Deliverer) knows(raw *catalogv1.Record, digest string) bool {
	rec := dr.Project(raw)
	return rec.GetTarget().GetDigest() == digest || slices.Contains(rec.GetHistory(), digest)
}

// fetchBefore makes this registry hold the image to which a tag goes back, if it does.
func (dr *Deliverer) fetchBefore(ctx context.Context, raw *catalogv1.Record) error {
	m, err := dr.planReturn(ctx, raw)
	if m == nil || m.d == nil || err != nil {
		return err
	}
	held, err := dr.HasHold(m.ref.Repository, m.rec.GetTarget().GetDigest())
	if err != nil {
		return err
	}
	has, err := dr.Store.MayHold(m.ref.Repository, m.rec.GetTarget().GetDigest())
	if held && has || err != nil {
		return err
	}
	return dr.fetchTarget(ctx, m.ref, raw, catalog.Target{Descriptor: m.rec.GetTarget()})
}

// noteReturn notes that a tag has gone back, and has the ref compared with its record again.
func (dr *Deliverer) noteReturn(m *move, rollout string) error {
	if m.d == nil {
		dr.Events.Normal("Removed", m.ref.String(), "taken back by rollout "+rollout)
	} else {
		digest := m.rec.GetTarget().GetDigest()
		m.rec.Target.MediaType = m.d.manifests[digest].MediaType
		dr.Counts.Delivered(m.seenAt)
		dr.Events.Normal("Delivered", m.ref.String(), fmt.Sprintf("%s again, since rollout %s was rolled back", digest, rollout))
	}
	if err := dr.MarkReturned(m.ref, m.rec, m.seenAt); err != nil {
		return err
	}
	dr.Queue.Add(work.Key{Repository: m.ref.Repository, Tag: m.ref.Tag})
	return nil
}
