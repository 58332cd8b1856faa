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
	artifactsBack phase = iota
	images
	artifactsForward
)

const (
	// phasePoll is how often a move checks an earlier phase outside its set.
	phasePoll = 2 * time.Second
	// maxStep is how many refs a rollout can have.
	maxStep = 256
)

// classify sets the direction and the phase of a move. After an error, it counts as that of an image.
func (dr *Deliverer) classify(ctx context.Context, m *move) error {
	m.phase, m.back = images, dr.goesBack(m)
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
		m.phase = artifactsForward
		if m.back {
			m.phase = artifactsBack
		}
	}
	return nil
}

// goesBack reports whether a move undoes a release. A rollback that has ended leaves no trace in the record, so a site
// that was away recognizes it by what the tag showed earlier.
func (dr *Deliverer) goesBack(m *move) bool {
	if m.removes() || m.returns {
		return true
	}
	record, _ := dr.Desired.Record(m.ref)
	if id := desired.ChangedBy(record); id != "" && id == desired.ReleaseFor(record, dr.Config.Group).GetRollout() {
		return false // an old digest may be promoted again
	}
	st, _ := dr.Refs.Stored(m.ref) // if that fails, so does the move
	return desired.WithdrawnBy(record, dr.Config.Group, m.observed) != "" || st.ShowedEarlier(catalog.TagDigest(m.wanted))
}

// awaitedPhase returns why the moves of one phase must wait for a ref outside their set, or nil.
// A set lacks refs of its release if the site has missed rollouts, or goes back to several earlier ones.
func (dr *Deliverer) awaitedPhase(ctx context.Context, moves []*move, set []*catalogv1.Record) *sentence.Sentence {
	seen := map[catalog.Ref]bool{}
	for _, record := range set {
		seen[catalog.RefOf(record)] = true
	}
	for _, m := range moves {
		if reason := dr.whyNotYet(ctx, m, seen); reason != nil {
			return reason
		}
	}
	return nil
}

// postpone lets some moves wait for an earlier phase. It returns the wait of the worker's own ref, if that is among them.
func (dr *Deliverer) postpone(own catalog.Ref, moves []*move, reason *sentence.Sentence) (err error) {
	for _, m := range moves {
		w := waitForSet(m.wanted, reason)
		w.After = phasePoll
		if m.ref == own {
			err = w
			continue
		}
		dr.Refs.Await(m.ref, w)
		dr.Queue.Later(queue.KeyOf(m.ref), w.After)
	}
	return err
}

// whyNotYet returns what a move waits for, or nil. It skips the refs in seen, and adds those that it checks.
func (dr *Deliverer) whyNotYet(ctx context.Context, m *move, seen map[catalog.Ref]bool) *sentence.Sentence {
	if m.phase == artifactsBack || m.phase == images && !m.back || m.returns {
		return nil
	}
	snap := dr.Desired.Catalog()
	record, _ := snap.Get(m.ref)
	related, last := sameStep(snap, record)
	split := last > 0 && last == snap.Position().GetRevision() && last < dr.Node.Roster().Head
	if split || !m.back && !desired.IsComplete(snap) {
		return sentence.New("wait-records", "its tag moves after the other records of its rollout have arrived")
	}
	own := len(related)
	for _, r := range record.GetReleases() {
		if r.GetRollout() != "" && (!m.back || r.GetTarget().GetDigest() == m.observed) {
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
		dispensable := i >= own || dr.Desired.Project(other).GetDeleted()
		if !(dispensable && dr.Refs.Pending(ref).GetAttempts() >= maxAwaited) && dr.movesBefore(ctx, other, m.phase) {
			return movesAfter(ref)
		}
	}
	return nil
}

func movesAfter(ref catalog.Ref) *sentence.Sentence {
	return sentence.New("wait-phase", "its tag moves after that of %s", ref)
}

// sameStep returns the records that a rollout has changed at the same time as record, and their last revision. They belong
// together even if the rollout's releases were removed from them.
func sameStep(snap *catalog.Snapshot, record *catalogv1.Record) (step []*catalogv1.Record, last uint64) {
	if desired.ChangedBy(record) == "" {
		return nil, 0
	}
	for candidate := range snap.Since(max(record.GetRevision(), maxStep) - maxStep) {
		if candidate.GetPublishedBy() == record.GetPublishedBy() && proto.Equal(candidate.GetPublishedAt(), record.GetPublishedAt()) {
			step = append(step, candidate)
			last = candidate.GetRevision()
		} else if candidate.GetRevision() > record.GetRevision() {
			break
		}
	}
	return step, last
}

// movesBefore reports whether the tag of a record has yet to move in a phase before p.
func (dr *Deliverer) movesBefore(ctx context.Context, record *catalogv1.Record, p phase) bool {
	ref := catalog.RefOf(record)
	wanted := dr.Desired.Project(record)
	st, err := dr.Refs.Stored(ref)
	if err == nil && st.Base == catalog.TagDigest(wanted) ||
		catalog.Optional(wanted) || !dr.Desired.Keeps(ref) || dr.Desired.Shadows(ref.Repository) {
		return false
	}
	m := dr.newMove(wanted, st.Base, st.At)
	_ = dr.classify(ctx, m)
	if m.phase >= p { // its own worker reports errors
		return false
	}
	m, err = dr.planMove(ctx, record)
	return m != nil || err != nil
}
