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

// MoveWithRollout moves a tag together with the other tags of its rollout, or lets it wait for them. observed
// is the digest that the tag has now.
//
// If handled is false and there is no error, the tag moves alone and may move now. The caller must then move it.
// If the tag has to wait, the error is a *refs.Wait. A ref that waits for content is queued again when that
// content arrives.
func (dr *Deliverer) MoveWithRollout(
	ctx context.Context, record *catalogv1.Record, observed string,
) (handled bool, _ error) {
	rollout, isRollback := desired.RolloutOf(record, dr.Config.Group, observed)
	if isRelease := !isRollback && !dr.Desired.Project(record).GetDeleted(); isRelease {
		if err := dr.checkTakenOver(record, rollout); err != nil {
			return true, err
		}
	}

	others := dr.movingWith(record, rollout, isRollback)
	if len(others) == 0 {
		return dr.checkEarlierPhase(ctx, record, observed)
	}

	return true, dr.moveWhenSetIsReady(ctx, rollout, record, others, observed)
}

// moveWhenSetIsReady moves the tag of record together with those of others, if the content of all of them is here
// and none of them is frozen. Otherwise the tag waits.
func (dr *Deliverer) moveWhenSetIsReady(
	ctx context.Context, rollout string, record *catalogv1.Record, others []*catalogv1.Record, observed string,
) error {
	if err := dr.fetchForMove(ctx, record); err != nil {
		return err
	}
	for _, other := range others {
		if !dr.canMove(other) {
			return waitForSet(record, sentence.New("wait-set",
				"its content is here; its tag moves together with %s, whose content is not here yet", catalog.RefOf(other)))
		}
	}

	for _, other := range others {
		if freeze, until := dr.Desired.Frozen(other); freeze != nil {
			return dr.keepFrozen(ctx, record, observed, freeze, until)
		}
	}

	set := append([]*catalogv1.Record{record}, others...)
	plan := func(record *catalogv1.Record) (*move, error) { return dr.planMove(ctx, record) }
	return dr.moveSet(ctx, rollout, set, plan)
}

// fetchForMove fetches the content that the tag of a record needs before it can move.
func (dr *Deliverer) fetchForMove(ctx context.Context, record *catalogv1.Record) error {
	if dr.canMove(record) {
		return nil
	}

	err := dr.FetchAhead(ctx, catalog.RefOf(record))
	// A PrivateError means that a staged image can't be held in the private repository. If that is another image
	// of the record, it does not stop this tag.
	if errors.As(err, new(*causes.PrivateError)) && dr.canMove(record) {
		return nil
	}
	return err
}

// checkEarlierPhase lets a tag that moves alone wait for an earlier phase of its release. For example, a Helm
// chart moves after the images. It does not block: if mustWait is true, the error is the *refs.Wait.
func (dr *Deliverer) checkEarlierPhase(
	ctx context.Context, record *catalogv1.Record, observed string,
) (mustWait bool, _ error) {
	if len(record.GetReleases()) == 0 && desired.ChangedBy(record) == "" {
		return false, nil // the tag belongs to no release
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

// canMove reports whether the tag of a record needs no more content before it can move. Other images of the
// record may still be missing, such as a staged push that came after the rollout.
func (dr *Deliverer) canMove(record *catalogv1.Record) bool {
	repo := record.GetRepository()
	digest := catalog.TagDigest(dr.Desired.Project(record))
	if isRemoval := digest == ""; isRemoval {
		return true
	}
	// Either all images of the record were fetched ahead, or at least this one is here under a hold tag.
	return dr.Refs.HasAhead(record) || dr.hasCompleteHold(repo, digest)
}

// planMove returns the move that the tag of a record still needs, or nil if it needs none. A tag that somebody
// has changed in this registry gets a move only if reconcile.Merge decides to overwrite or remove it.
func (dr *Deliverer) planMove(ctx context.Context, record *catalogv1.Record) (*move, error) {
	ref := catalog.RefOf(record)
	wanted := dr.Desired.Project(record)
	seenAt := dr.Env.Now()
	if current, _ := dr.Desired.Record(ref); current.GetRevision() != record.GetRevision() {
		return nil, causes.ErrChanged // asks for another attempt, with the newer record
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
	needsNewImage := action == reconcile.Deliver && observed != catalog.TagDigest(wanted)
	if action == reconcile.Remove || needsNewImage {
		return dr.newMove(wanted, observed, seenAt), nil
	}
	return nil, nil
}

// movingWith returns the other records whose tags the rollout moves at this group. These are the records that
// the rollout has released to the group. If isRollback is set, they are those that it has withdrawn from the
// group. Expired ("optional") records, and those that the group does not keep, are left out.
func (dr *Deliverer) movingWith(record *catalogv1.Record, rollout string, isRollback bool) []*catalogv1.Record {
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

		if dr.isMovedBy(candidate, rollout, isRollback) {
			others = append(others, candidate)
		}
	}
	return others
}

// isMovedBy reports whether a rollout has released a record to this group or, if isRollback is set, has
// withdrawn it from this group.
func (dr *Deliverer) isMovedBy(record *catalogv1.Record, rollout string, isRollback bool) bool {
	if isRollback {
		return desired.IsWithdrawn(record, rollout, dr.Config.Group)
	}
	released := desired.ReleaseFor(record, dr.Config.Group)
	return released.GetRollout() == rollout && released.GetTarget() != nil
}

// maxAwaitedFailures is the number of failed attempts of a ref after which tags outside its set stop waiting
// for it.
const maxAwaitedFailures = 5

// checkTakenOver returns a *refs.Wait if another ref of the rollout was taken over by a later rollout, and its
// new content is not here yet. For example, one rollout releases web:2 and db:2, and a later one releases db:3.
// A site that has missed both must not move web before it has db:3. It would serve web:2 with db:1, a
// combination that nobody has released.
func (dr *Deliverer) checkTakenOver(record *catalogv1.Record, rollout string) error {
	if rollout == "" {
		return nil
	}

	snap := dr.Desired.Catalog()
	for candidate := range snap.InRollout(rollout) {
		other := catalog.RefOf(candidate)
		if !desired.IsTakenOver(candidate, rollout, dr.Config.Group) {
			continue
		}
		if !dr.Desired.KeepsIn(snap, other) || dr.Refs.HasAhead(candidate) {
			continue
		}

		// Do not wait for a ref that is frozen, or that keeps failing.
		freeze, _ := dr.Desired.Frozen(candidate)
		if freeze != nil || dr.Refs.Pending(other).GetAttempts() >= maxAwaitedFailures {
			continue
		}
		return waitForSet(record, sentence.New("wait-taken-over",
			"its tag moves after the content of %s has arrived, which a later rollout changed", other))
	}
	return nil
}
