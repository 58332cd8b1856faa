package deliver

import (
	"context"
	"errors"
	"fmt"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/store"
)

// move is the change or removal of one tag. Whenever a tag is made to match a record, that is a move: alone or
// in a set of tags, in a release or in a rollback.
//
// apply changes the registry. Then either finish records the change in the store, or putBack undoes it because
// another move of the set has failed.
type move struct {
	ref      catalog.Ref
	wanted   *catalogv1.Record // the record that the tag matches after the move
	observed string            // the digest that the tag had before the move, or empty if it did not exist
	seenAt   time.Time         // the time at which the tag was observed

	// isFrozenReturn means that a frozen tag follows a rollback. wanted is then not the catalog's record, but
	// describes the image to which the tag returns.
	isFrozenReturn bool

	// classify sets these fields.
	isRollback bool // true if the move undoes a release
	// phase says when the move happens within its set. Images and other artifacts move at different times.
	phase phase

	// apply passes these fields on to the delivery. The type order describes them.
	kind       kind // kindTag or kindTagAlone
	workerRef  catalog.Ref
	signedRefs []catalog.Ref

	// delivery is set by apply, unless the move removes the tag.
	delivery *delivery
}

// newMove returns a move of kindTag that the worker of its own ref carries out.
func (dr *Deliverer) newMove(wanted *catalogv1.Record, observed string, seenAt time.Time) *move {
	ref := catalog.RefOf(wanted)
	return &move{
		ref:       ref,
		wanted:    wanted,
		observed:  observed,
		seenAt:    seenAt,
		kind:      kindTag,
		workerRef: ref,
	}
}

// removes reports whether the move removes its tag.
func (m *move) removes() bool {
	return m.wanted.GetDeleted()
}

// forWorker sets the ref whose permit the move uses to wait for the link, and returns m. With the zero Ref,
// the move does not wait for the link.
func (m *move) forWorker(ref catalog.Ref) *move {
	m.workerRef = ref
	return m
}

// moveAlone applies and finishes a move that does not wait for other moves. rollout is the ID of the rollout
// that has caused the move, or empty.
func (dr *Deliverer) moveAlone(ctx context.Context, m *move, rollout string) error {
	startAtOnce := func(context.Context) error { return nil }
	if err := dr.apply(ctx, m, startAtOnce); err != nil {
		return err
	}
	return dr.finish(m, rollout)
}

// apply puts the content that a move needs, calls start, and then changes or removes the tag. If start returns
// an error, the tag stays as it is. After a success, the caller must call finish or putBack.
func (dr *Deliverer) apply(ctx context.Context, m *move, start func(context.Context) error) error {
	if !m.removes() {
		m.delivery = newDelivery(dr, order{
			kind:       m.kind,
			ref:        m.ref,
			wanted:     m.wanted,
			workerRef:  m.workerRef,
			observed:   m.observed,
			mustProve:  dr.needsProof(m),
			signedRefs: m.signedRefs,
			beforeTag:  start,
		})
		return m.delivery.carryOut(ctx)
	}

	if err := start(ctx); err != nil {
		return err
	}
	return dr.traceRemoval(ctx, m.ref, m.wanted, m.observed, func(ctx context.Context) error {
		return dr.removeTag(ctx, m)
	})
}

// finish records in the store that a tag has moved, and emits the event for it. rollout is the ID of the
// rollout that has moved the tag, or empty.
func (dr *Deliverer) finish(m *move, rollout string) error {
	if m.removes() {
		dr.Events.Normal("Removed", m.ref.String(), m.describe(rollout))
	} else {
		dr.noteDelivery(m, rollout)
	}

	if err := dr.noteServed(m); err != nil {
		return err
	}
	if !m.isFrozenReturn {
		return dr.Refs.MarkDelivered(m.wanted, m.seenAt)
	}

	// Queue the ref again, since its current record still waits for the end of the freeze.
	defer dr.Queue.Add(queue.KeyOf(m.ref))
	return dr.Refs.MarkReturned(m.wanted, m.seenAt)
}

// noteDelivery is the part of finish that applies only to a move that has put its tag.
func (dr *Deliverer) noteDelivery(m *move, rollout string) {
	digest := catalog.TagDigest(m.wanted)
	if m.isFrozenReturn {
		// planReturn knew only the digest of the image, so complete the descriptor before it is stored.
		m.wanted.Target.MediaType = m.delivery.manifests[digest].MediaType
	}

	// A rule of the registry may refuse pulls of the image. It then does not count as served.
	if m.delivery.progress.served {
		dr.Events.Normal("Delivered", m.ref.String(), m.describe(rollout))
	}
	dr.Counts.Delivered(m.seenAt)
	// olderSourceErr is set if foreign layers were left out because a source is too old to send them.
	dr.Refs.SetMissingLayers(m.ref, digest, m.delivery.progress.olderSourceErr)
}

// describe returns the text of the event about a move. rollout is the ID of the rollout that has moved the
// tag, or empty.
func (m *move) describe(rollout string) string {
	if m.removes() {
		if rollout == "" {
			return "deleted at headquarters"
		}
		return "taken back by rollout " + rollout
	}

	digest := catalog.TagDigest(m.wanted)
	if m.isFrozenReturn {
		return fmt.Sprintf("%s again, since rollout %s was rolled back", digest, rollout)
	}
	text := fmt.Sprintf("%s, revision %d", digest, m.wanted.GetRevision())
	if rollout != "" {
		text += ", by rollout " + rollout
	}
	return text
}

// checkTag reads a tag again just before it is changed. want is the new digest, or empty for a removal. There
// are three cases:
//
//   - The tag already matches want, perhaps because another worker was faster: done is true. This is not an
//     error, since an error would put the other tags of the set back.
//   - The tag still has the observed digest: done is false, and the caller changes the tag.
//   - The tag has any other digest: the error is causes.ErrChanged.
func (dr *Deliverer) checkTag(ctx context.Context, ref catalog.Ref, observed, want string) (done bool, err error) {
	current, err := dr.Registry.Observe(ctx, ref)
	switch {
	case err != nil:
		return false, err
	case current == want:
		return true, nil
	case current == observed:
		return false, nil
	}
	return false, fmt.Errorf("%w: the tag now shows %q", causes.ErrChanged, current)
}

// putTag moves the tag to the image, unless the tag has changed since the delivery began.
func (d *delivery) putTag(ctx context.Context) error {
	deliverer := d.deliverer
	digest := d.wanted.GetTarget().GetDigest()

	// The settings may have changed while the content arrived, and may now require a private project.
	if err := d.closeProject(ctx); err != nil {
		return err
	}

	// Clusters may still run the image that loses the tag.
	deliverer.holdInUse(ctx, d.ref.Repository, d.observed)

	// Retention rules go by push times. So note which newer images will need a later push time than this one.
	if d.waitsForOlderTags() && d.observed != digest {
		afterPut, err := deliverer.Dates.BeforePut(ctx, d.progress.record)
		if err != nil {
			return err
		}
		defer afterPut()
	}

	if done, err := deliverer.checkTag(ctx, d.ref, d.observed, digest); done || err != nil {
		return err
	}
	manifest, err := d.manifest(ctx, digest)
	if err != nil {
		return err
	}

	stored, err := deliverer.Refs.Stored(d.ref)
	if err != nil {
		return err
	}
	if !deliverer.freezeAllows(d.progress.record, stored, d.observed) {
		return fmt.Errorf("%w: a freeze began", causes.ErrChanged)
	}

	return d.writeTag(ctx, manifest)
}

// writeTag puts the image's manifest under the tag, without any further check.
func (d *delivery) writeTag(ctx context.Context, manifest registry.Manifest) error {
	deliverer := d.deliverer

	// Store the intent first, so that after a crash the agent does not mistake its own put for a push.
	if err := deliverer.Refs.Intend(d.progress.record, d.observed); err != nil {
		return err
	}

	began := time.Now()
	put := func() error { return deliverer.Registry.MoveTag(ctx, d.ref.Repository, d.ref.Tag, manifest) }
	if err := deliverer.Refs.WhilePutting(d.ref, put); err != nil {
		return err
	}
	deliverer.Registry.TagTime.Add(time.Since(began))
	return deliverer.Store.MarkManifests(d.ref.Repository, store.HasManifest, d.wanted.GetTarget().GetDigest())
}

// removeTag deletes the tag of a move, unless it changed since the move was planned.
func (dr *Deliverer) removeTag(ctx context.Context, m *move) error {
	// Put the hold before the tag is removed, so that the garbage collection keeps the content for an undo.
	isPurged := catalog.Purges(m.wanted, m.observed) || dr.Desired.Catalog().Purged(m.ref.Repository, m.observed)
	canBeUndone := dr.Env.Believed().Before(dr.Desired.UndoUntil(m.wanted))
	if canBeUndone && !isPurged {
		if err := dr.holdForUndo(ctx, m); err != nil {
			return err
		}
	}
	dr.holdInUse(ctx, m.ref.Repository, m.observed)

	if done, err := dr.checkTag(ctx, m.ref, m.observed, tagMissing); done || err != nil {
		return err
	}
	return dr.deleteTag(ctx, m.ref)
}

// deleteTag deletes a tag if it exists.
func (dr *Deliverer) deleteTag(ctx context.Context, ref catalog.Ref) error {
	if err := dr.Registry.DeleteTag(ctx, ref.Repository, ref.Tag); !errors.Is(err, registry.ErrNotFound) {
		return err
	}
	return nil
}

// putBack undoes a move that was applied but not finished. The tag gets its former image again, or is removed
// if the move has created it.
func (dr *Deliverer) putBack(ctx context.Context, m *move) error {
	if m.observed == tagMissing {
		return dr.deleteTag(ctx, m.ref)
	}

	oldManifest, err := dr.Registry.Manifest(ctx, m.ref.Repository, m.observed)
	if err != nil {
		return err
	}
	// Store the intent first, as writeTag does.
	if err := dr.Refs.IntendBack(m.ref, m.observed); err != nil {
		return err
	}
	return dr.Registry.PutManifest(ctx, m.ref.Repository, m.ref.Tag, oldManifest)
}
