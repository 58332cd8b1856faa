package deliver

import (
	"context"
	"errors"
	"fmt"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/reconcile"
)

// MoveWithRollout moves a tag that shows the observed digest together with the other tags of the rollout that moves it, or lets
// it wait for them. It returns false if the tag moves alone, and can move now. Content that arrives puts waiting refs
// into the queue.
func (dr *Deliverer) MoveWithRollout(ctx context.Context, record *catalogv1.Record, observed string) (bool, error) {
	rollout, back := desired.RolloutOf(record, dr.Config.Group, observed)
	if !back && !dr.Desired.Project(record).GetDeleted() {
		if err := dr.awaitTakenOver(record, rollout); err != nil {
			return true, err
		}
	}
	others := dr.movingWith(record, rollout, back)
	if len(others) == 0 {
		if len(record.GetReleases()) == 0 && desired.ChangedBy(record) == "" {
			return false, nil
		}
		m := dr.newMove(dr.Desired.Project(record), observed, dr.Env.Now())
		if err := dr.classify(ctx, m); err != nil {
			return false, err
		}
		if reason := dr.phaseWaitReason(ctx, []*move{m}, []*catalogv1.Record{record}); reason != nil {
			return true, dr.postpone(m.ref, []*move{m}, reason)
		}
		return false, nil
	}
	ref := catalog.RefOf(record)
	if !dr.canMove(record) {
		if err := dr.FetchAhead(ctx, ref); err != nil && !(errors.As(err, new(*causes.PrivateError)) && dr.canMove(record)) {
			return true, err
		}
	}
	for _, o := range others {
		if !dr.canMove(o) {
			return true, waitForSet(record, sentence.New("wait-set",
				"its content is here; its tag moves together with %s, whose content is not here yet", catalog.RefOf(o)))
		}
	}
	for _, o := range others {
		if f, until := dr.Desired.Frozen(o); f != nil {
			return true, dr.keepFrozen(ctx, record, observed, f, until)
		}
	}
	return true, dr.moveSet(ctx, rollout, append([]*catalogv1.Record{record}, others...),
		func(record *catalogv1.Record) (*move, error) { return dr.planMove(ctx, record) })
}

// canMove reports whether the image that a tag should show is here. The record's other images may still be missing,
// such as a staged push that came after the rollout.
func (dr *Deliverer) canMove(record *catalogv1.Record) bool {
	repo := record.GetRepository()
	digest := catalog.TagDigest(dr.Desired.Project(record))
	return digest == "" || dr.Refs.HasAhead(record) || dr.holdsAll(repo, digest)
}

// planMove returns the move that a record still needs, or nil. It leaves out a tag that was changed in this
// registry: that one is reconciled alone.
func (dr *Deliverer) planMove(ctx context.Context, record *catalogv1.Record) (*move, error) {
	ref := catalog.RefOf(record)
	wanted := dr.Desired.Project(record)
	seenAt := dr.Env.Now()
	if current, _ := dr.Desired.Record(ref); current.GetRevision() != record.GetRevision() {
		return nil, causes.ErrChanged
	}
	if err := dr.Node.CheckRecord(record); err != nil {
		return nil, fmt.Errorf("%s moves together with other refs: %w", ref, err)
	}
	stored, err := dr.Refs.Stored(ref)
	if err != nil {
		return nil, err
	}
	observed, err := dr.Registry.Observe(ctx, ref)
	if err != nil {
		return nil, err
	}
	action := reconcile.Merge(dr.MergeInput(ref, wanted, stored, observed)).Action
	if action == reconcile.Remove || action == reconcile.Deliver && observed != catalog.TagDigest(wanted) {
		return dr.newMove(wanted, observed, seenAt), nil
	}
	return nil, nil
}

// movingWith returns the other records that a rollout moves at this group: those that it released, or with
// back those that it withdrew.
func (dr *Deliverer) movingWith(record *catalogv1.Record, rollout string, back bool) []*catalogv1.Record {
	if rollout == "" {
		return nil
	}
	var others []*catalogv1.Record
	snap := dr.Desired.Catalog()
	for candidate := range snap.InRollout(rollout) {
		ref := catalog.RefOf(candidate)
		if catalog.Optional(candidate) || ref == catalog.RefOf(record) || !dr.Desired.KeepsIn(snap, ref) {
			continue
		}
		released := desired.ReleaseFor(candidate, dr.Config.Group)
		moves := released.GetRollout() == rollout && released.GetTarget() != nil
		if back {
			moves = desired.IsWithdrawn(candidate, rollout, dr.Config.Group)
		}
		if moves {
			others = append(others, candidate)
		}
	}
	return others
}

// maxAwaitedFailures is how many failures of a ref end the wait of awaitTakenOver.
const maxAwaitedFailures = 5

// awaitTakenOver returns a *refs.Wait if a tag has to wait for a ref of its rollout that a later one has taken over, and whose
// content is not here yet. Else a site that missed both would show, until then, a set that nobody has released.
func (dr *Deliverer) awaitTakenOver(record *catalogv1.Record, rollout string) error {
	if rollout == "" {
		return nil
	}
	snap := dr.Desired.Catalog()
	for candidate := range snap.InRollout(rollout) {
		other := catalog.RefOf(candidate)
		if !desired.TakenOver(candidate, rollout, dr.Config.Group) || !dr.Desired.KeepsIn(snap, other) || dr.Refs.HasAhead(candidate) {
			continue
		}
		if f, _ := dr.Desired.Frozen(candidate); f != nil || dr.Refs.Pending(other).GetAttempts() >= maxAwaitedFailures {
			continue
		}
		return waitForSet(record, sentence.New("wait-taken-over",
			"its tag moves after the content of %s has arrived, which a later rollout changed", other))
	}
	return nil
}
