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

// moveSets is the state of the sets of tags that move together. Only one set moves at a time.
//
// A set consists of the refs that one rollout releases to this group, or withdraws from it. When the content
// of all of them is here and each move is prepared, their tags are put or removed at the same time. Registries
// have no transactions, so if one move fails, the other tags are put back. A registry that can't remove tags
// keeps them, and the other refs move without them.
//
// A set with both images and other artifacts, such as Helm charts, goes through these steps once for each
// phase. The images move first in a release, and the artifacts in a rollback.
type moveSets struct {
	// lock is held while a set moves. It also guards lastFailed.
	lock wait.Lock
	// lastFailed maps the ID of a rollout to its ref that failed last. The next attempt moves that ref first.
	lastFailed map[string]catalog.Ref
}

// maxLastFailed limits the entries of moveSets.lastFailed. The map is emptied when it has more.
const maxLastFailed = 256

// noLinkWait is the workerRef of a move that must not wait for the link, because moveSets.lock is held. Such a
// move gets no permit.
var noLinkWait = catalog.Ref{}

// moveSet moves the tags of the records together. plan returns the move that a record needs now, or nil.
//
// The worker's ref (workerRef) is the ref for which the queue's worker makes this call. records[0] must be its
// record, and the returned error is reported for it. Two errors are signals, and not failures: a *refs.Wait
// means that the ref waits for an event, and causes.ErrChanged asks for another attempt.
//
// A set never waits for the link while it holds the lock. If content turns out to be missing, the attempt ends
// with a wait for a permit. moveSet then fetches the content without the lock.
func (dr *Deliverer) moveSet(
	ctx context.Context, rollout string, records []*catalogv1.Record, plan func(*catalogv1.Record) (*move, error),
) error {
	set, err := dr.tryMoveSet(ctx, rollout, records, plan)
	if !refs.WaitsFor(err, queue.Permit) {
		return err
	}

	// A move needs the link. Fetch its content now, with the permit of the worker's ref.
	return dr.Refs.RunDelivery(ctx, records[0], true /* ahead */, func(ctx context.Context) error {
		for _, m := range set {
			if err := dr.prepare(ctx, m, catalog.RefOf(records[0])); err != nil {
				return err
			}
		}
		// The fetch has succeeded, but no tag has moved yet. So ask for another attempt.
		return causes.ErrChanged
	})
}

// tryMoveSet makes one attempt to move the set, while it holds the lock. It returns the moves that it has
// planned.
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
			set = append(set, m.forWorker(noLinkWait))
		}
	}

	err = wait.Each(ctx, len(set), func(ctx context.Context, i int) error {
		return dr.classify(ctx, set[i])
	})
	if err != nil {
		return set, err
	}

	slices.SortFunc(set, func(x, y *move) int {
		return cmp.Or(cmp.Compare(x.phase, y.phase), x.ref.Compare(y.ref))
	})
	return set, dr.applyPhases(ctx, rollout, records, set)
}

// FinishMove stores that a record is delivered. It completes a move whose tag was put, but which was not
// finished because the agent stopped or got no answer from the registry. It takes the lock of the sets, since
// a set that is still moving may put the tag back.
func (dr *Deliverer) FinishMove(ctx context.Context, wanted *catalogv1.Record) error {
	if err := dr.sets.lock.Lock(ctx); err != nil {
		return err
	}
	defer dr.sets.lock.Unlock()

	ref := catalog.RefOf(wanted)
	since := dr.Env.Now()
	// The intent is the digest that the agent stores just before it puts a tag. Without one, no move is
	// unfinished.
	if stored, err := dr.Refs.Stored(ref); err != nil || stored.Intent == "" {
		return err
	}
	if tagDigest, err := dr.Registry.Observe(ctx, ref); err != nil || tagDigest != catalog.TagDigest(wanted) {
		return cmp.Or(err, causes.ErrChanged)
	}
	return dr.Refs.MarkDelivered(wanted, since)
}

// applyPhases applies and finishes the moves of a set, one phase after the other. set must be sorted by phase.
// The result is the outcome for the worker's ref.
func (dr *Deliverer) applyPhases(ctx context.Context, rollout string, records []*catalogv1.Record, set []*move) error {
	workerRef := catalog.RefOf(records[0])
	workerRefMoved := false
	// notRemoved is the error with which the registry has refused to remove the tag of workerRef. That stops no
	// other move.
	var notRemoved error

	for len(set) > 0 {
		current, later := splitFirstPhase(set)
		if reason := dr.phaseWaitReason(ctx, current, records); reason != nil {
			currentWait := dr.postpone(workerRef, current, reason)
			laterWait := dr.postpone(workerRef, later, reasonMovesAfter(current[0].ref))
			return cmp.Or(notRemoved, currentWait, laterWait)
		}

		// A completed phase is never undone, so prepare the later phases before any tag of this one moves.
		if err := dr.prepareAll(ctx, workerRef, later); err != nil {
			return err
		}

		moved, unsupportedErr, err := dr.applyAll(ctx, workerRef, rollout, current)
		if err != nil && workerRefMoved {
			// The worker's ref has moved in an earlier phase. The failed ref is queued, and reports the error
			// itself.
			return notRemoved
		}
		if err != nil {
			return err
		}
		if err := dr.finishAll(moved, rollout); err != nil {
			return err
		}

		if slices.ContainsFunc(moved, func(m *move) bool { return m.ref == workerRef }) {
			workerRefMoved = true
		}
		notRemoved = cmp.Or(notRemoved, unsupportedErr)
		set = later
	}

	delete(dr.sets.lastFailed, rollout)
	return notRemoved
}

// prepareAll prepares moves concurrently, without waiting for the link. It returns the first error as it is
// reported for workerRef.
func (dr *Deliverer) prepareAll(ctx context.Context, workerRef catalog.Ref, moves []*move) error {
	return wait.Each(ctx, len(moves), func(ctx context.Context, i int) error {
		return errorInSet(workerRef, moves[i], dr.prepare(ctx, moves[i], noLinkWait))
	})
}

// finishAll records the moves that were applied, and wakes their refs, which have waited for the set.
func (dr *Deliverer) finishAll(moved []*move, rollout string) error {
	for _, m := range moved {
		if err := dr.finish(m, rollout); err != nil {
			return err
		}
		dr.Queue.WakeKey(queue.Set, queue.KeyOf(m.ref))
	}
	return nil
}

// splitFirstPhase returns the moves of the earliest phase in a set, and the other moves. set must be sorted by
// phase.
func splitFirstPhase(set []*move) (first, later []*move) {
	for _, m := range set {
		if m.phase == set[0].phase {
			first = append(first, m)
		}
	}
	return first, set[len(first):]
}

// prepare puts all content that a move needs, but does not change its tag. workerRef is the ref whose permit
// it uses to wait for the link, or noLinkWait if it must not wait.
func (dr *Deliverer) prepare(ctx context.Context, m *move, workerRef catalog.Ref) error {
	// Apply a copy of the move, and stop it with errPrepared just before the tag would change. So that error
	// means success: all content is in place.
	errPrepared := &refs.Wait{For: queue.Set}
	trial := dr.newMove(m.wanted, m.observed, m.seenAt).forWorker(workerRef)
	err := dr.apply(ctx, trial, func(context.Context) error { return errPrepared })

	// ErrChanged is ignored here, since the real move will find the same change again.
	if errors.Is(err, errPrepared) || errors.Is(err, causes.ErrChanged) {
		return nil
	}
	return err
}

// waitForSet returns the *refs.Wait with which the tag of a record waits for the other tags of its set.
func waitForSet(wanted *catalogv1.Record, reason *sentence.Sentence) *refs.Wait {
	return &refs.Wait{For: queue.Set, Revision: wanted.GetRevision(), Reason: reason, Cause: causes.MovesTogether()}
}

// errorInSet returns the error of the move m in the form in which it is reported for ref. If m moves another
// ref of the set, the error names that ref.
func errorInSet(ref catalog.Ref, m *move, err error) error {
	if err == nil || m.ref == ref {
		return err
	}
	return fmt.Errorf("its tag moves together with %s: %w", m.ref, err)
}

// applyAll applies the moves of one phase at the same time, and returns the moves that succeeded. If one
// fails, it puts the other tags back, and returns the error as it is reported for workerRef. unsupportedErr is
// set if the registry can't remove the tag of workerRef, which does not count as a failure.
func (dr *Deliverer) applyAll(
	ctx context.Context, workerRef catalog.Ref, rollout string, set []*move,
) (moved []*move, unsupportedErr, err error) {
	var failed *move
	var failure error
	for i, err := range dr.applyAtBarrier(ctx, rollout, set) {
		m := set[i]
		switch {
		case err == nil:
			moved = append(moved, m)
		case m.removes() && errors.Is(err, registry.ErrUnsupported):
			if m.ref == workerRef {
				unsupportedErr = err
			}
		case failed == nil || errors.Is(failure, errNotStarted):
			// errNotStarted is only the consequence of another failure, so a later error replaces it.
			failed = m
			failure = err
		}
	}
	if failed == nil {
		return moved, unsupportedErr, nil
	}

	dr.sets.noteFailed(rollout, failed.ref)
	dr.putBackAll(ctx, moved)
	if failed.ref != workerRef {
		dr.Queue.Add(queue.KeyOf(failed.ref))
	}
	return nil, nil, errorInSet(workerRef, failed, failure)
}

// applyAtBarrier applies moves concurrently, so that no tag changes before all moves are prepared. It returns
// the error of each move.
//
// The move that failed last time goes first. Otherwise, if the registry refused one tag permanently, each
// attempt would change the other tags for a moment.
func (dr *Deliverer) applyAtBarrier(ctx context.Context, rollout string, set []*move) []error {
	first := slices.IndexFunc(set, func(m *move) bool { return m.ref == dr.sets.lastFailed[rollout] })
	startBarrier := newBarrier(len(set), first)
	errs := make([]error, len(set))
	var moving sync.WaitGroup
	for i, m := range set {
		moving.Go(func() {
			errs[i] = startBarrier.run(ctx, i, func(start func(context.Context) error) error {
				return dr.apply(ctx, m, start)
			})
		})
	}
	moving.Wait()
	return errs
}

// noteFailed records which ref of a rollout has failed to move. The caller must hold s.lock.
func (s *moveSets) noteFailed(rollout string, ref catalog.Ref) {
	if s.lastFailed == nil || len(s.lastFailed) > maxLastFailed {
		s.lastFailed = map[string]catalog.Ref{}
	}
	s.lastFailed[rollout] = ref
}

// putBackAll gives the moved tags their former images again. If that fails for a tag, the tag stays as it is
// until the whole set is delivered.
func (dr *Deliverer) putBackAll(ctx context.Context, set []*move) {
	// The tags must be put back even if the agent is stopping.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), member.ProposeTimeout)
	defer cancel()

	for _, m := range slices.Backward(set) {
		if err := dr.putBack(ctx, m); err != nil {
			dr.Logger.Warn("putting back a tag failed; another ref of its rollout could not move",
				"ref", m.ref.String(), "digest", m.observed, "error", err)
			dr.Events.ReportError("NotPutBack", m.ref.String(), "" /* prefix */, err)
			continue
		}
		dr.Refs.Await(m.ref, waitForSet(m.wanted,
			sentence.New("wait-put-back", "put back: another ref that moves together with it failed")))
	}
}
