package deliver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/member"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// moveSets lets one set of refs move at a time.
//
// Refs that one rollout released to this group, or withdraws from it, move together. Once the content of all of
// them is here and each is prepared, their tags are put or removed at the same time. If one fails, the others are
// put back; a registry offers nothing better. A registry that can't remove tags keeps them, and the other refs
// move without them. A set with both images and artifacts does that once for each phase.
type moveSets struct {
	lock       wait.Lock
	lastFailed map[string]catalog.Ref // by rollout: the ref that failed last, which is tried first
}

// maxLastFailed bounds failed.
const maxLastFailed = 256

// moveSet moves the tags of some records together. The caller works on the first record. plan returns the move
// that a record needs now, or nil.
//
// No set waits for the link while it has the turn. If content turns out to be missing, it is fetched afterwards, and
// the set is tried again.
func (dr *Deliverer) moveSet(
	ctx context.Context, rollout string, records []*catalogv1.Record, plan func(*catalogv1.Record) (*move, error),
) error {
	set, err := dr.tryMoveSet(ctx, rollout, records, plan)
	if !refs.WaitsFor(err, queue.Permit) {
		return err
	}
	return dr.Refs.RunDelivery(ctx, records[0], true, func(ctx context.Context) error {
		for _, m := range set {
			if err := dr.prepare(ctx, m, catalog.RefOf(records[0])); err != nil {
				return err
			}
		}
		return causes.ErrChanged
	})
}

// tryMoveSet is one attempt of moveSet. It returns the moves that it has planned.
func (dr *Deliverer) tryMoveSet(
	ctx context.Context, rollout string, records []*catalogv1.Record, plan func(*catalogv1.Record) (*move, error),
) (set []*move, err error) {
	if err := dr.sets.lock.Lock(ctx); err != nil {
		return nil, err
	}
	defer dr.sets.lock.Unlock()
	for _, record := range records {
		m, err := plan(record)
		if err != nil {
			return nil, err
		}
		if m != nil {
			set = append(set, m.forWorker(catalog.Ref{}))
		}
	}
	if err := wait.Each(ctx, len(set), func(ctx context.Context, i int) error { return dr.classify(ctx, set[i]) }); err != nil {
		return set, err
	}
	slices.SortFunc(set, func(x, y *move) int { return cmp.Or(cmp.Compare(x.phase, y.phase), x.ref.Compare(y.ref)) })
	return set, dr.applyPhases(ctx, rollout, records, set)
}

// FinishMove stores that a record is delivered, if the agent has put its tag and then ended or got no answer. It takes
// the turn, since a set that is still moving may put the tag back.
func (dr *Deliverer) FinishMove(ctx context.Context, wanted *catalogv1.Record) error {
	if err := dr.sets.lock.Lock(ctx); err != nil {
		return err
	}
	defer dr.sets.lock.Unlock()
	ref := catalog.RefOf(wanted)
	since := dr.Env.Now()
	if stored, err := dr.Refs.Stored(ref); err != nil || stored.Intent == "" {
		return err
	}
	if served, err := dr.Registry.Observe(ctx, ref); err != nil || served != catalog.TagDigest(wanted) {
		return cmp.Or(err, causes.ErrChanged)
	}
	return dr.Refs.MarkDelivered(wanted, since)
}

// applyPhases moves a sorted set phase by phase, and returns the outcome for the first record.
func (dr *Deliverer) applyPhases(ctx context.Context, rollout string, records []*catalogv1.Record, set []*move) (outcome error) {
	ref := catalog.RefOf(records[0])
	ownRefMoved := false
	for len(set) > 0 {
		current := slices.DeleteFunc(slices.Clone(set), func(m *move) bool { return m.phase != set[0].phase })
		later := set[len(current):]
		if reason := dr.phaseWaitReason(ctx, current, records); reason != nil {
			return cmp.Or(outcome, dr.postpone(ref, current, reason),
				dr.postpone(ref, later, reasonMovesAfter(current[0].ref)))
		}
		if err := wait.Each(ctx, len(later), func(ctx context.Context, i int) error {
			return errorInSet(ref, later[i], dr.prepare(ctx, later[i], catalog.Ref{}))
		}); err != nil {
			return err
		}
		moved, unsupported, err := dr.applyAll(ctx, ref, rollout, current)
		if err != nil && ownRefMoved {
			return outcome // the ref that failed is queued, and reports that itself
		} else if err != nil {
			return err
		}
		for _, m := range moved {
			if err := dr.finish(m, rollout); err != nil {
				return err
			}
			dr.Queue.WakeKey(queue.Set, queue.KeyOf(m.ref))
			ownRefMoved = ownRefMoved || m.ref == ref
		}
		set = later
		outcome = cmp.Or(outcome, unsupported)
	}
	delete(dr.sets.lastFailed, rollout)
	return outcome
}

// prepare does all of a move but the change of its tag, as a part of the attempt for a ref.
func (dr *Deliverer) prepare(ctx context.Context, m *move, worker catalog.Ref) error {
	prepared := &refs.Wait{For: queue.Set}
	err := dr.apply(ctx, dr.newMove(m.wanted, m.observed, m.seenAt).forWorker(worker), func(context.Context) error { return prepared })
	if errors.Is(err, prepared) || errors.Is(err, causes.ErrChanged) { // the move itself finds the change again
		return nil
	}
	return err
}

// waitForSet returns the wait of a record's tag for the others that move with it.
func waitForSet(wanted *catalogv1.Record, reason *sentence.Sentence) *refs.Wait {
	return &refs.Wait{For: queue.Set, Revision: wanted.GetRevision(), Reason: reason, Cause: causes.MovesTogether()}
}

// errorInSet returns the error of a move as that of a ref of its set.
func errorInSet(ref catalog.Ref, m *move, err error) error {
	if err == nil || m.ref == ref {
		return err
	}
	return fmt.Errorf("its tag moves together with %s: %w", m.ref, err)
}

// applyAll moves a set of tags, and returns those that moved. When one fails, it puts the others back. The one that
// failed last time goes first, so that a registry that refuses one tag for good does not show the others for a moment
// at each attempt. unsupported is the registry's error if it can't remove the tag of ref itself.
func (dr *Deliverer) applyAll(
	ctx context.Context, ref catalog.Ref, rollout string, set []*move,
) (moved []*move, unsupported, err error) {
	first := slices.IndexFunc(set, func(m *move) bool { return m.ref == dr.sets.lastFailed[rollout] })
	startBarrier := newBarrier(len(set), first)
	errs := make([]error, len(set))
	var moving sync.WaitGroup
	for i, m := range set {
		moving.Go(func() {
			errs[i] = startBarrier.run(ctx, i, func(start func(context.Context) error) error { return dr.apply(ctx, m, start) })
		})
	}
	moving.Wait()
	failed := -1
	for i, m := range set {
		switch {
		case errs[i] == nil:
			moved = append(moved, m)
		case m.removes() && errors.Is(errs[i], registry.ErrUnsupported):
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
	if dr.sets.lastFailed == nil || len(dr.sets.lastFailed) > maxLastFailed {
		dr.sets.lastFailed = map[string]catalog.Ref{}
	}
	m := set[failed]
	err = errs[failed]
	dr.sets.lastFailed[rollout] = m.ref
	dr.putBackAll(ctx, moved)
	if m.ref != ref {
		dr.Queue.Add(queue.KeyOf(m.ref))
	}
	return nil, nil, errorInSet(ref, m, err)
}

// putBackAll makes moved tags show again what they showed before. A tag for which that fails stays as it is
// until the whole set is delivered.
func (dr *Deliverer) putBackAll(ctx context.Context, set []*move) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), member.ProposeTimeout) // also when the agent stops
	defer cancel()
	for _, m := range slices.Backward(set) {
		if err := dr.putBack(ctx, m); err != nil {
			dr.Logger.Warn("putting back a tag failed; another ref of its rollout could not move",
				"ref", m.ref.String(), "digest", m.observed, "error", err)
			dr.Events.ReportError("NotPutBack", m.ref.String(), "", err)
			continue
		}
		dr.Refs.Await(m.ref, waitForSet(m.wanted,
			sentence.New("wait-put-back", "put back: another ref that moves together with it failed")))
	}
}
