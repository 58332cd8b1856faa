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

// Freeze handles a tag that shows the observed digest and that a freeze keeps from moving until a time.
//
// A person can have frozen groups follow a rollback. Then the tags that show its images go back to those from
// before the rollout, all at once. Whatever was released since waits for the end of the freeze.
func (dr *Deliverer) Freeze(
	ctx context.Context, record *catalogv1.Record, observed string, freeze *catalogv1.Freeze, until time.Time,
) error {
	if observed == "" {
		if had, err := dr.refill(ctx, record); had || err != nil {
			return err
		}
	}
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
	if err := dr.CheckTurn(ctx, ownMove.wanted); err != nil {
		return err
	}
	explain := func(other *catalogv1.Record, err error) error {
		if err == nil || other == record {
			return err
		}
		return fmt.Errorf("its tag goes back together with %s: %w", catalog.RefOf(other), err)
	}
	rollout, others := dr.returningWith(ownMove.ref, ownMove.observed)
	records := append([]*catalogv1.Record{record}, others...)
	for _, other := range records {
		m, err := dr.planReturn(ctx, other)
		if m != nil {
			err = dr.holdAhead(ctx, ownMove.ref, other, m.wanted)
		}
		if err != nil {
			return explain(other, err)
		}
	}
	err = dr.moveSet(ctx, rollout, records, func(other *catalogv1.Record) (*move, error) {
		m, err := dr.planReturn(ctx, other)
		return m, explain(other, err)
	})
	if err == nil {
		dr.Queue.Add(queue.KeyOf(ownMove.ref)) // also if it went with another set, or the freeze has ended
	}
	return err
}

// keepFrozen leaves a tag as it is, and fetches the content that it should show after the freeze.
func (dr *Deliverer) keepFrozen(
	ctx context.Context, record *catalogv1.Record, observed string, freeze *catalogv1.Freeze, until time.Time,
) error {
	ref := catalog.RefOf(record)
	if err := dr.holdAhead(ctx, ref, record, dr.Desired.Project(record)); err != nil {
		return err
	}
	if !slices.Contains(dr.Desired.Catalog().Freezes(dr.Env.Now()), freeze) {
		return causes.ErrChanged // it has ended or changed while the content came
	}
	return &refs.Wait{
		For:      queue.Thaw,
		After:    max(dr.Env.Pause(until), time.Second),
		Revision: record.GetRevision(),
		Shows:    observed,
		Reason:   sentence.New("wait-thaw", "frozen %s", causes.DescribeFreeze(freeze, until)),
		Cause:    causes.Frozen(freeze, until),
	}
}

// holdAhead makes this registry hold the content of wanted, which the tag of record will show, unless it does already.
func (dr *Deliverer) holdAhead(ctx context.Context, worker catalog.Ref, record, wanted *catalogv1.Record) error {
	if wanted.GetDeleted() {
		return nil
	}
	repo := wanted.GetRepository()
	digest := wanted.GetTarget().GetDigest()
	if held, err := dr.Registry.HasCompleteHold(dr.Registry.LocationOf(repo, digest), repo, digest); held || err != nil {
		return err
	}
	return dr.fetchTarget(ctx, worker, record, catalog.Target{Descriptor: wanted.GetTarget(), Referrers: wanted.GetReferrers()})
}

// planReturn returns the move of a frozen tag that goes back, or nil if it stays. The tag never shows an image
// that its record does not know, since only those can be requested from other sites. It never replaces what
// somebody pushed here.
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
	before, goesBack := dr.Desired.PastFreezes(record, observed)
	wanted := dr.Desired.Project(record)
	isKnownImage := before == "" || wanted.GetTarget().GetDigest() == before || slices.Contains(wanted.GetHistory(), before)
	pushedHere := stored.Known && !stored.IsOwn(observed) // an agent that has lost its data knows nothing of its own tags
	if !goesBack || !isKnownImage || pushedHere {
		return nil, nil
	}
	if err := dr.Node.CheckRecord(record); err != nil {
		return nil, err
	}
	referrers, err := dr.referrersOfReturn(ctx, record, before)
	if err != nil {
		dr.Refs.Begin(ref, record.GetRevision(), observed) // so that the failure is reported
		return nil, err
	}
	m := dr.newMove(&catalogv1.Record{
		Repository:  ref.Repository,
		Tag:         ref.Tag,
		Revision:    record.GetRevision(),
		Target:      &catalogv1.Descriptor{Digest: cmp.Or(before, observed)},
		Referrers:   referrers,
		Deleted:     before == "",
		PublishedAt: record.GetPublishedAt(),
		MaxFreeze:   record.GetMaxFreeze(),
	}, observed, seenAt)
	m.isFrozenReturn = true
	return m, nil
}

// referrersOfReturn returns the referrers of the image to which a frozen tag goes back. An empty digest has none.
func (dr *Deliverer) referrersOfReturn(ctx context.Context, record *catalogv1.Record, digest string) ([]*catalogv1.Descriptor, error) {
	if digest == "" {
		return nil, nil
	}
	had, err := dr.Refs.DescribeFrozenImage(dr.Desired.Catalog(), record, digest)
	if err != nil {
		return nil, err
	}
	if err := dr.Node.CheckRecord(had.From); err != nil {
		return nil, err
	}
	return dr.formerReferrers(ctx, had)
}

// returningWith returns the other records that a rollback names together with a tag that shows the observed digest.
func (dr *Deliverer) returningWith(ref catalog.Ref, observed string) (rollout string, others []*catalogv1.Record) {
	snap := dr.Desired.Catalog()
	seen := map[catalog.Ref]bool{ref: true}
	for _, freeze := range snap.Freezes(dr.Env.Now()) {
		for _, exception := range freeze.GetExceptions() {
			if !slices.ContainsFunc(exception.GetReturns(), func(r *catalogv1.FrozenReturn) bool {
				return r.GetRepository() == ref.Repository && r.GetTag() == ref.Tag && r.GetDigest() == observed
			}) {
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
