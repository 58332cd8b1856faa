package deliver

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// Freeze handles a tag that a freeze keeps from moving until the given time. observed is the digest that the
// tag has now. Usually the tag stays as it is: Freeze only fetches the new content, and returns a *refs.Wait.
//
// There are two exceptions:
//
//   - If the registry has lost the tag, the tag gets its former image again.
//   - A person can order frozen groups to follow a rollback. All tags of that rollout then return together to
//     their images from before the rollout. Later releases still wait for the end of the freeze.
func (dr *Deliverer) Freeze(
	ctx context.Context, record *catalogv1.Record, observed string, freeze *catalogv1.Freeze, until time.Time,
) error {
	if observed == tagMissing {
		if tried, err := dr.refill(ctx, record, freeze); tried || err != nil {
			return err
		}
	}
	// If another member has put a newer image into a shared registry, remember it as the image that the tag
	// must keep.
	if err := dr.Refs.NoteShared(record, observed); err != nil {
		return err
	}

	ownMove, err := dr.planReturn(ctx, record)
	switch {
	case err != nil:
		return err
	case ownMove == nil:
		return dr.keepFrozen(ctx, record, observed, freeze, until)
	}
	return dr.returnTogether(ctx, record, ownMove)
}

// returnTogether lets a frozen tag follow a rollback, together with the other tags of that rollout. ownMove is the
// result of planReturn for record.
func (dr *Deliverer) returnTogether(ctx context.Context, record *catalogv1.Record, ownMove *move) error {
	// If members share a registry, only one of them moves the tag. The others get a *refs.Wait.
	if err := dr.CheckTurn(ctx, ownMove.wanted); err != nil {
		return err
	}

	// Fetch the content for all tags that return, before any of them moves.
	rollout, others := dr.returningWith(ownMove.ref, ownMove.observed)
	records := append([]*catalogv1.Record{record}, others...)
	for _, other := range records {
		if err := dr.fetchForReturn(ctx, ownMove.ref, other); err != nil {
			return errorInReturn(record, other, err)
		}
	}

	plan := func(other *catalogv1.Record) (*move, error) {
		m, err := dr.planReturn(ctx, other)
		return m, errorInReturn(record, other, err)
	}
	if err := dr.moveSet(ctx, rollout, records, plan); err != nil {
		return err
	}
	// Queue the ref in any case: its tag may have returned with another set, or the freeze may have ended.
	dr.Queue.Add(queue.KeyOf(ownMove.ref))
	return nil
}

// fetchForReturn fetches and holds the image to which the tag of a record returns, if it does return.
func (dr *Deliverer) fetchForReturn(ctx context.Context, workerRef catalog.Ref, record *catalogv1.Record) error {
	m, err := dr.planReturn(ctx, record)
	if err != nil || m == nil {
		return err
	}
	return dr.holdAhead(ctx, workerRef, record, m.wanted)
}

// errorInReturn returns the error of the record failed in the form in which it is reported for the record own.
// If the two differ, the error names the failed ref.
func errorInReturn(own, failed *catalogv1.Record, err error) error {
	if err == nil || failed == own {
		return err
	}
	return fmt.Errorf("its tag goes back together with %s: %w", catalog.RefOf(failed), err)
}

// keepFrozen leaves a tag as it is, and fetches the content to which it will point after the freeze. It then
// returns a *refs.Wait for the end of the freeze.
func (dr *Deliverer) keepFrozen(
	ctx context.Context, record *catalogv1.Record, observed string, freeze *catalogv1.Freeze, until time.Time,
) error {
	ref := catalog.RefOf(record)
	if err := dr.holdAhead(ctx, ref, record, dr.Desired.Project(record)); err != nil {
		return err
	}
	if !slices.Contains(dr.Desired.Catalog().Freezes(dr.Env.Now()), freeze) {
		// The freeze has ended or changed while the content arrived. ErrChanged asks for another attempt.
		return causes.ErrChanged
	}

	return &refs.Wait{
		For:      queue.Thaw,
		After:    max(dr.Env.Pause(until), time.Second),
		Revision: record.GetRevision(),
		Digest:   observed,
		Reason:   sentence.New("wait-thaw", "frozen %s", causes.DescribeFreeze(freeze, until)),
		Cause:    causes.Frozen(freeze, until),
	}
}

// holdAhead fetches and holds the image of wanted, unless it is already held. record is the catalog's record
// of the ref, and wanted describes the image to which its tag will point. workerRef is the ref for which the
// queue's worker runs the delivery.
func (dr *Deliverer) holdAhead(ctx context.Context, workerRef catalog.Ref, record, wanted *catalogv1.Record) error {
	if wanted.GetDeleted() {
		return nil
	}

	repo := wanted.GetRepository()
	digest := wanted.GetTarget().GetDigest()
	if held, err := dr.Registry.HasCompleteHold(dr.Registry.LocationOf(repo, digest), repo, digest); held || err != nil {
		return err
	}

	target := catalog.Target{Descriptor: wanted.GetTarget(), Referrers: wanted.GetReferrers()}
	return dr.fetchTarget(ctx, workerRef, record, target)
}

// planReturn returns the move with which a frozen tag follows a rollback (a "return"), or nil if the tag stays
// as it is.
func (dr *Deliverer) planReturn(ctx context.Context, record *catalogv1.Record) (*move, error) {
	ref := catalog.RefOf(record)
	seenAt := dr.Env.Now()
	if dr.Desired.Shadows(ref.Repository) || !dr.Desired.Keeps(ref) {
		return nil, nil
	}

	observed, err := dr.Registry.Observe(ctx, ref)
	if err != nil {
		return nil, err
	}
	stored, err := dr.Refs.Stored(ref)
	if err != nil {
		return nil, err
	}

	// formerDigest is the image from before the rollout. It is empty if the tag did not exist then.
	formerDigest, isOrdered := dr.Desired.RollbackDespiteFreezes(record, observed)
	if !isOrdered {
		return nil, nil // nobody has ordered frozen groups to follow a rollback
	}
	removesTag := formerDigest == ""
	if !removesTag && !listsImage(dr.Desired.Project(record), formerDigest) {
		return nil, nil // an image that the record does not list can't be requested from other sites
	}
	// Leave a push to this registry alone. An agent that has lost its data can't tell pushes from its own tags,
	// and treats none of them as a push.
	if pushedHere := stored.Known && !stored.IsOwn(observed); pushedHere {
		return nil, nil
	}

	if err := dr.Node.CheckRecord(record); err != nil {
		return nil, err
	}
	referrers, err := dr.referrersOfReturn(ctx, record, formerDigest)
	if err != nil {
		// Mark the ref as pending, so that the failure is reported.
		dr.Refs.Begin(ref, record.GetRevision(), observed)
		return nil, err
	}

	m := dr.newMove(&catalogv1.Record{
		Repository:  ref.Repository,
		Tag:         ref.Tag,
		Revision:    record.GetRevision(),
		Target:      &catalogv1.Descriptor{Digest: cmp.Or(formerDigest, observed)},
		Referrers:   referrers,
		Deleted:     removesTag,
		PublishedAt: record.GetPublishedAt(),
		MaxFreeze:   record.GetMaxFreeze(),
	}, observed, seenAt)
	m.isFrozenReturn = true
	return m, nil
}

// listsImage reports whether an image is the target of a record, or is in its history.
func listsImage(record *catalogv1.Record, digest string) bool {
	return record.GetTarget().GetDigest() == digest || slices.Contains(record.GetHistory(), digest)
}

// referrersOfReturn returns the referrers of the image to which a frozen tag returns. It returns nil if digest
// is empty.
func (dr *Deliverer) referrersOfReturn(
	ctx context.Context, record *catalogv1.Record, digest string,
) ([]*catalogv1.Descriptor, error) {
	if digest == "" {
		return nil, nil
	}

	former, err := dr.Refs.DescribeFrozenImage(dr.Desired.Catalog(), record, digest)
	if err != nil {
		return nil, err
	}
	if err := dr.Node.CheckRecord(former.From); err != nil {
		return nil, err
	}
	return dr.formerReferrers(ctx, former)
}

// returningWith finds the rollback that lets a frozen tag return from the observed digest. It returns the ID
// of the rollout, and the records of the other tags that return together with this one.
func (dr *Deliverer) returningWith(ref catalog.Ref, observed string) (rollout string, others []*catalogv1.Record) {
	isOwnReturn := func(r *catalogv1.FrozenReturn) bool {
		return r.GetRepository() == ref.Repository && r.GetTag() == ref.Tag && r.GetDigest() == observed
	}

	snap := dr.Desired.Catalog()
	seen := map[catalog.Ref]bool{ref: true}
	for _, freeze := range snap.Freezes(dr.Env.Now()) {
		for _, exception := range freeze.GetExceptions() {
			if !slices.ContainsFunc(exception.GetReturns(), isOwnReturn) {
				continue
			}

			rollout = exception.GetRollout()
			for _, r := range exception.GetReturns() {
				other := catalog.Ref{Repository: r.GetRepository(), Tag: r.GetTag()}
				if candidate, ok := snap.Get(other); ok && !seen[other] {
					seen[other] = true
					others = append(others, candidate)
				}
			}
		}
	}
	return rollout, others
}
