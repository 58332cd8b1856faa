package deliver

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// phase orders the tags of a release. An artifact is anything but a container image. A cluster may deploy it as soon as
// its tag moves, so it comes after the images, and goes back before them.
//
// A move waits only for earlier phases, so no two moves wait for each other. A completed phase is never undone. Each
// attempt finds out from the records and the registry what is left, so the order also holds after a restart.
type phase int

const (
	phaseArtifactsBack phase = iota
	phaseImages
	phaseArtifactsForward
)

const (
	// phasePoll is how often a move checks an earlier phase outside its set.
	phasePoll = 2 * time.Second
	// maxRolloutRefs is how many refs a rollout can have.
	maxRolloutRefs = 256
)

// classify sets the direction and the phase of a move. After an error, it counts as that of an image.
func (dr *Deliverer) classify(ctx context.Context, m *move) error {
	m.phase, m.isRollback = phaseImages, dr.goesBack(m)
	digest := cmp.Or(catalog.TagDigest(m.wanted), m.observed)
	found, err := dr.Source.Manifest(ctx, transfer.Request{
		Repository: m.ref.Repository,
		Tag:        m.ref.Tag,
		Revision:   m.wanted.GetRevision(),
		Root:       digest,
		Digest:     digest,
	})
	if err != nil && !m.removes() { // a tag can be removed without its manifest
		return fmt.Errorf("gathering manifests: %w", err)
	}
	parsed, _ := registry.ParseManifest(found.Manifest) // the delivery reports an invalid one
	switch parsed.ArtifactType {
	case "", "application/vnd.oci.image.config.v1+json", "application/vnd.docker.container.image.v1+json":
	default:
		m.phase = phaseArtifactsForward
		if m.isRollback {
			m.phase = phaseArtifactsBack
		}
	}
	return nil
}

// goesBack reports whether a move undoes a release. A rollback that has ended leaves no trace in the record, so a site
// that was away recognizes it by what the tag showed earlier.
func (dr *Deliverer) goesBack(m *move) bool {
	if m.removes() || m.isFrozenReturn {
		return true
	}
	record, _ := dr.Desired.Record(m.ref)
	if id := desired.ChangedBy(record); id != "" && id == desired.ReleaseFor(record, dr.Config.Group).GetRollout() {
		return false // an old digest may be promoted again
	}
	stored, _ := dr.Refs.Stored(m.ref) // if that fails, so does the move
	return desired.WithdrawnBy(record, dr.Config.Group, m.observed) != "" || stored.IsRollbackTarget(catalog.TagDigest(m.wanted))
}

// phaseWaitReason returns why the moves of one phase must wait for a ref outside their set, or nil.
// A set lacks refs of its release if the site has missed rollouts, or goes back to several earlier ones.
func (dr *Deliverer) phaseWaitReason(ctx context.Context, moves []*move, set []*catalogv1.Record) *sentence.Sentence {
	seen := map[catalog.Ref]bool{}
	for _, record := range set {
		seen[catalog.RefOf(record)] = true
	}
	for _, m := range moves {
		if reason := dr.moveWaitReason(ctx, m, seen); reason != nil {
			return reason
		}
	}
	return nil
}

// postpone lets some moves wait for an earlier phase. It returns the wait of the worker's own ref, if that is among them.
func (dr *Deliverer) postpone(worker catalog.Ref, moves []*move, reason *sentence.Sentence) (err error) {
	for _, m := range moves {
		w := waitForSet(m.wanted, reason)
		w.After = phasePoll
		if m.ref == worker {
			err = w
			continue
		}
		dr.Refs.Await(m.ref, w)
		dr.Queue.Later(queue.KeyOf(m.ref), w.After)
	}
	return err
}

// moveWaitReason returns what a move waits for, or nil. It skips the refs in seen, and adds those that it checks.
func (dr *Deliverer) moveWaitReason(ctx context.Context, m *move, seen map[catalog.Ref]bool) *sentence.Sentence {
	if m.phase == phaseArtifactsBack || m.phase == phaseImages && !m.isRollback || m.isFrozenReturn {
		return nil
	}
	snap := dr.Desired.Catalog()
	record, _ := snap.Get(m.ref)
	related, lastRevision := recordsOfStep(snap, record)
	split := lastRevision > 0 && lastRevision == snap.Position().GetRevision() && lastRevision < dr.Node.Roster().Head
	if split || !m.isRollback && !desired.IsComplete(snap) {
		return sentence.New("wait-records", "its tag moves after the other records of its rollout have arrived")
	}
	stepSize := len(related)
	for _, r := range record.GetReleases() {
		if r.GetRollout() != "" && (!m.isRollback || r.GetTarget().GetDigest() == m.observed) {
			related = slices.AppendSeq(related, snap.InRollout(r.GetRollout()))
		}
	}
	for i, other := range related {
		ref := catalog.RefOf(other)
		if seen[ref] {
			continue
		}
		seen[ref] = true
		// Neither a broken image of another release nor a tag that can't be deleted may block a fix for ever.
		dispensable := i >= stepSize || dr.Desired.Project(other).GetDeleted()
		if !(dispensable && dr.Refs.Pending(ref).GetAttempts() >= maxAwaitedFailures) && dr.movesBefore(ctx, other, m.phase) {
			return reasonMovesAfter(ref)
		}
	}
	return nil
}

func reasonMovesAfter(ref catalog.Ref) *sentence.Sentence {
	return sentence.New("wait-phase", "its tag moves after that of %s", ref)
}

// recordsOfStep returns the records that a rollout has changed at the same time as record, and their last revision. They belong
// together even if the rollout's releases were removed from them.
func recordsOfStep(snap *catalog.Snapshot, record *catalogv1.Record) (step []*catalogv1.Record, lastRevision uint64) {
	if desired.ChangedBy(record) == "" {
		return nil, 0
	}
	for candidate := range snap.Since(max(record.GetRevision(), maxRolloutRefs) - maxRolloutRefs) {
		if candidate.GetPublishedBy() == record.GetPublishedBy() && proto.Equal(candidate.GetPublishedAt(), record.GetPublishedAt()) {
			step = append(step, candidate)
			lastRevision = candidate.GetRevision()
		} else if candidate.GetRevision() > record.GetRevision() {
			break
		}
	}
	return step, lastRevision
}

// movesBefore reports whether the tag of a record has yet to move in a phase before p.
func (dr *Deliverer) movesBefore(ctx context.Context, record *catalogv1.Record, p phase) bool {
	ref := catalog.RefOf(record)
	wanted := dr.Desired.Project(record)
	stored, err := dr.Refs.Stored(ref)
	if err == nil && stored.Base == catalog.TagDigest(wanted) ||
		catalog.Optional(wanted) || !dr.Desired.Keeps(ref) || dr.Desired.Shadows(ref.Repository) {
		return false
	}
	m := dr.newMove(wanted, stored.Base, stored.At)
	_ = dr.classify(ctx, m)
	if m.phase >= p { // its own worker reports errors
		return false
	}
	m, err = dr.planMove(ctx, record)
	return m != nil || err != nil
}
