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

// phase orders the moves of the tags in a release. An artifact is anything that is not a container image, such
// as a Helm chart. A cluster may deploy an artifact as soon as its tag moves, and then needs the images that
// it refers to. So artifacts move after the images in a release, and before them in a rollback.
//
// A move waits only for earlier phases, so no two moves wait for each other. A completed phase is never
// undone. Each attempt derives the remaining moves from the records and the registry, so the order also holds
// after a restart.
type phase int

const (
	phaseArtifactsBack    phase = iota // artifacts in a rollback
	phaseImages                        // images, in either direction
	phaseArtifactsForward              // artifacts in a release
)

const (
	// phasePollInterval is the interval at which a move checks whether an earlier phase outside its set has ended.
	phasePollInterval = 2 * time.Second
	// maxRolloutRefs is the largest number of refs that a rollout can have.
	maxRolloutRefs = 256
)

// classify sets the fields isRollback and phase of a move. If it returns an error, the phase is phaseImages.
func (dr *Deliverer) classify(ctx context.Context, m *move) error {
	m.phase = phaseImages
	m.isRollback = dr.undoesRelease(m)

	digest := cmp.Or(catalog.TagDigest(m.wanted), m.observed)
	found, err := dr.Source.Manifest(ctx, transfer.Request{
		Repository: m.ref.Repository,
		Tag:        m.ref.Tag,
		Revision:   m.wanted.GetRevision(),
		Root:       digest,
		Digest:     digest,
	})
	// A tag can be removed even if its manifest can't be read.
	if err != nil && !m.removes() {
		return fmt.Errorf("gathering manifests: %w", err)
	}

	// Ignore an invalid manifest here, since the delivery reports it.
	parsed, _ := registry.ParseManifest(found.Manifest)
	m.phase = phaseOf(parsed.ArtifactType, m.isRollback)
	return nil
}

// phaseOf returns the phase in which the tag of a manifest with the given artifact type moves.
func phaseOf(artifactType string, isRollback bool) phase {
	switch artifactType {
	case "", "application/vnd.oci.image.config.v1+json", "application/vnd.docker.container.image.v1+json":
		// It is a container image, or an index without an artifact type.
		return phaseImages
	}
	if isRollback {
		return phaseArtifactsBack
	}
	return phaseArtifactsForward
}

// undoesRelease reports whether a move undoes a release. A rollback that has ended leaves no trace in the record.
// A site that was offline meanwhile still recognizes the rollback: the tag had the wanted digest earlier.
func (dr *Deliverer) undoesRelease(m *move) bool {
	if m.removes() || m.isFrozenReturn {
		return true
	}

	// A rollout that has just released this ref moves it forward, even if it promotes an old digest again.
	record, _ := dr.Desired.Record(m.ref)
	rollout := desired.ChangedBy(record)
	if rollout != "" && rollout == desired.ReleaseFor(record, dr.Config.Group).GetRollout() {
		return false
	}

	stored, _ := dr.Refs.Stored(m.ref) // if the store fails, the move fails later, too
	isWithdrawn := desired.WithdrawnBy(record, dr.Config.Group, m.observed) != ""
	return isWithdrawn || stored.IsRollbackTarget(catalog.TagDigest(m.wanted))
}

// phaseWaitReason returns why the moves of one phase must wait for a ref outside their set, or nil if they
// need not wait. A set does not contain all refs of its release if the site has missed rollouts, or if it goes
// back to several earlier rollouts.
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

// postpone makes the moves wait for an earlier phase, and queues their refs again after phasePollInterval.
// workerRef is the ref that the caller works on. If it is among the moves, postpone returns its *refs.Wait,
// and the caller must queue that ref.
func (dr *Deliverer) postpone(workerRef catalog.Ref, moves []*move, reason *sentence.Sentence) (err error) {
	for _, m := range moves {
		w := waitForSet(m.wanted, reason)
		w.After = phasePollInterval
		if m.ref == workerRef {
			err = w
			continue
		}
		dr.Refs.Await(m.ref, w)
		dr.Queue.Later(queue.KeyOf(m.ref), w.After)
	}
	return err
}

// moveWaitReason returns why a move must wait for a ref of an earlier phase, or nil if it need not wait. It
// skips the refs in seen, and adds the refs that it checks to seen.
func (dr *Deliverer) moveWaitReason(ctx context.Context, m *move, seen map[catalog.Ref]bool) *sentence.Sentence {
	// No phase comes before the artifacts of a rollback or the images of a release. A frozen tag that follows a
	// rollback does not wait either.
	isImageForward := m.phase == phaseImages && !m.isRollback
	if m.phase == phaseArtifactsBack || isImageForward || m.isFrozenReturn {
		return nil
	}

	snap := dr.Desired.Catalog()
	record, _ := snap.Get(m.ref)
	step, lastRevision := recordsOfStep(snap, record)
	releaseMayBePartial := !m.isRollback && !desired.IsComplete(snap)
	if dr.stepMayBePartial(snap, lastRevision) || releaseMayBePartial {
		return sentence.New("wait-records", "its tag moves after the other records of its rollout have arrived")
	}

	for i, other := range slices.Concat(step, recordsOfRollouts(snap, record, m)) {
		ref := catalog.RefOf(other)
		if seen[ref] {
			continue
		}
		seen[ref] = true

		// Neither a broken image of another release nor a tag that can't be deleted may block a fix forever.
		// So stop waiting for such a ref if it keeps failing.
		isOfOtherStep := i >= len(step)
		isDispensable := isOfOtherStep || dr.Desired.Project(other).GetDeleted()
		if isDispensable && dr.Refs.Pending(ref).GetAttempts() >= maxAwaitedFailures {
			continue
		}
		if dr.movesBefore(ctx, other, m.phase) {
			return reasonMovesAfter(ref)
		}
	}
	return nil
}

// stepMayBePartial reports whether more records of a rollout's step may still arrive. One step, such as a wave,
// changes several records, and they can arrive in parts. lastRevision is the result of recordsOfStep.
func (dr *Deliverer) stepMayBePartial(snap *catalog.Snapshot, lastRevision uint64) bool {
	catalogEndsInStep := lastRevision > 0 && lastRevision == snap.Position().GetRevision()
	// Head is the newest revision at headquarters.
	return catalogEndsInStep && lastRevision < dr.Node.Roster().Head
}

// recordsOfRollouts returns all records of the rollouts that have released the record of the move m. For a
// rollback, only the rollouts of the tag's current image count.
func recordsOfRollouts(snap *catalog.Snapshot, record *catalogv1.Record, m *move) (records []*catalogv1.Record) {
	for _, release := range record.GetReleases() {
		if release.GetRollout() == "" {
			continue // it comes from a staged push
		}
		if m.isRollback && release.GetTarget().GetDigest() != m.observed {
			continue
		}
		records = slices.AppendSeq(records, snap.InRollout(release.GetRollout()))
	}
	return records
}

func reasonMovesAfter(ref catalog.Ref) *sentence.Sentence {
	return sentence.New("wait-phase", "its tag moves after that of %s", ref)
}

// recordsOfStep returns the records that a rollout has changed in the same step as the given record, and the
// highest of their revisions. It returns nil if no rollout made the last change of the record.
//
// The records are recognized by their publisher and their time of publication. So they belong together even if
// the rollout's releases were removed from them.
func recordsOfStep(snap *catalog.Snapshot, record *catalogv1.Record) (step []*catalogv1.Record, lastRevision uint64) {
	if desired.ChangedBy(record) == "" {
		return nil, 0
	}

	// The step begins at most maxRolloutRefs revisions before this record.
	since := uint64(0)
	if record.GetRevision() > maxRolloutRefs {
		since = record.GetRevision() - maxRolloutRefs
	}
	for candidate := range snap.Since(since) {
		samePublisher := candidate.GetPublishedBy() == record.GetPublishedBy()
		if samePublisher && proto.Equal(candidate.GetPublishedAt(), record.GetPublishedAt()) {
			step = append(step, candidate)
			lastRevision = candidate.GetRevision()
		} else if candidate.GetRevision() > record.GetRevision() {
			break
		}
	}
	return step, lastRevision
}

// movesBefore reports whether the tag of a record still has to move, and belongs to a phase before p. If the
// move can't be planned, it counts as still to be done.
func (dr *Deliverer) movesBefore(ctx context.Context, record *catalogv1.Record, p phase) bool {
	ref := catalog.RefOf(record)
	wanted := dr.Desired.Project(record)
	stored, err := dr.Refs.Stored(ref)
	// stored.Base is the digest that this site has last delivered or published for the ref.
	isDelivered := err == nil && stored.Base == catalog.TagDigest(wanted)
	if isDelivered {
		return false
	}
	if catalog.Optional(wanted) || !dr.Desired.Keeps(ref) || dr.Desired.Shadows(ref.Repository) {
		return false // this site does not move the tag at all
	}

	// Find the phase from the stored state first. The tag is read from the registry only if that phase is earlier.
	expected := dr.newMove(wanted, stored.Base, stored.At)
	_ = dr.classify(ctx, expected) // the worker of that ref reports any error
	if expected.phase >= p {
		return false
	}

	planned, err := dr.planMove(ctx, record)
	return planned != nil || err != nil
}
