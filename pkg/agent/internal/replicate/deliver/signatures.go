package deliver

import (
	"context"
	"errors"
	"maps"
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// Harbor deletes the signatures of an image together with the image, so they must be held and restored with
// it. There are two kinds of signatures. A referrer is part of the image's record, and of the image's hold. A
// signature with a tag, as cosign makes it, has its own record. It also has its own hold for as long as its
// image has one.

// signaturesOf returns the records of the tagged signatures of an image, of its platforms and of its
// referrers.
func (dr *Deliverer) signaturesOf(repo string, t catalog.Target) []*catalogv1.Record {
	image := t.Descriptor.GetDigest()
	manifests := append(dr.Refs.Children(image), image)
	for _, r := range t.Referrers {
		manifests = append(manifests, r.GetDigest())
	}
	return desired.Signatures(dr.Desired.Catalog(), repo, manifests...)
}

// queueSignatures queues the tagged signatures of a held image, so that their own workers hold them, too. That
// way, a signature that can't be held does not delay the image.
func (dr *Deliverer) queueSignatures(repo string, t catalog.Target) {
	for _, record := range dr.signaturesOf(repo, t) {
		if digest := catalog.TagDigest(record); digest != "" && !dr.hasCompleteHold(repo, digest) {
			dr.Queue.Add(queue.KeyOf(catalog.RefOf(record)))
		}
	}
}

// hasCompleteHold reports whether the store lists a hold for the image with all of its content.
func (dr *Deliverer) hasCompleteHold(repo, digest string) bool {
	held, _ := dr.Registry.HasCompleteHold(dr.Registry.LocationOf(repo, digest), repo, digest)
	return held
}

// SignsHeld reports whether a record is the tagged signature of an image that this site holds and still needs
// to hold.
func (dr *Deliverer) SignsHeld(record *catalogv1.Record) (bool, error) {
	repo := record.GetRepository()
	isSignature := catalog.SignedDigest(record.GetTag()) != "" && catalog.TagDigest(record) != ""
	if !isSignature || !dr.Registry.HasHolds(repo) {
		return false, nil
	}

	isHeld := func(image string) bool {
		held, _ := dr.Registry.HasHold(repo, image)
		return held
	}
	images, err := dr.Refs.HeldImagesOf(dr.Desired.Catalog(), record)
	return slices.ContainsFunc(images, isHeld), err
}

// holdSignature fetches and holds the content of a record if it is the signature of a held image. An expired
// signature is not fetched, and is only held if the registry still has it.
func (dr *Deliverer) holdSignature(ctx context.Context, record *catalogv1.Record) error {
	repo := record.GetRepository()
	digest := catalog.TagDigest(record)
	signsHeld, err := dr.SignsHeld(record)
	if err != nil || !signsHeld {
		return err
	}
	if dr.hasCompleteHold(repo, digest) {
		return nil
	}
	if catalog.Optional(record) {
		return dr.Registry.Hold(ctx, repo, digest)
	}

	if err := dr.Node.CheckRecord(record); err != nil {
		return err
	}
	if err := dr.HoldContent(ctx, record); err != nil {
		return err
	}

	// An attestation may have a signature itself.
	dr.queueSignatures(repo, catalog.Target{Descriptor: record.GetTarget(), Referrers: record.GetReferrers()})
	return nil
}

// holdForUndo holds the image of a tag that is about to be removed, so that the deletion can be undone. It
// also holds the tagged signatures of the image that the registry has.
func (dr *Deliverer) holdForUndo(ctx context.Context, m *move) error {
	repo := m.ref.Repository
	if err := dr.Registry.Hold(ctx, repo, m.observed); err != nil {
		return err
	}

	image := catalog.Target{Descriptor: &catalogv1.Descriptor{Digest: m.observed}, Referrers: m.wanted.GetReferrers()}
	for _, record := range dr.signaturesOf(repo, image) {
		if err := dr.Registry.Hold(ctx, repo, catalog.TagDigest(record)); err != nil {
			return err
		}
	}
	return nil
}

// forgetLostReferrers asks the registry for the image's referrers, and removes the missing ones from the
// store. The plan then puts them again before the tag moves. No later step would reveal the loss, since the
// registry accepts an image without its referrers.
func (d *delivery) forgetLostReferrers(ctx context.Context) error {
	if d.kind.isHold() || d.observed == d.wanted.GetTarget().GetDigest() {
		return nil // no tag moves
	}

	known := map[string][]string{} // the digests of the referrers that the store lists, by subject
	for digest, m := range d.parsed {
		// MayHold is not about hold tags: it reports whether the store lists the manifest.
		if has, _ := d.deliverer.Store.MayHold(d.progress.repo, digest); has && m.Subject != "" {
			known[m.Subject] = append(known[m.Subject], digest)
		}
	}

	for subject, digests := range known {
		listed, err := d.deliverer.Registry.Referrers(ctx, d.progress.repo, subject)
		if errors.Is(err, registry.ErrUnavailable) {
			return err
		}

		// After any other error the list is empty, so all referrers of the subject are put again.
		for _, r := range listed {
			digests = slices.DeleteFunc(digests, func(digest string) bool { return digest == r.GetDigest() })
		}
		// Only the referrers that the registry lacks are left in digests.
		if err := d.deliverer.Store.Forget(d.progress.repo, digests...); err != nil {
			return err
		}
	}
	return nil
}

// restoreSignatures puts the missing tags of an image's signatures before a tag moves to the image. It
// restores them even if the settings accept the deletion of tags at this site.
func (d *delivery) restoreSignatures(ctx context.Context) error {
	if d.observed == d.wanted.GetTarget().GetDigest() {
		return nil
	}

	deliverer := d.deliverer
	imageRecord, _ := deliverer.Desired.Record(d.ref)
	manifests := slices.Sorted(maps.Keys(d.parsed))
	for _, record := range desired.Signatures(deliverer.Desired.Catalog(), d.ref.Repository, manifests...) {
		ref := catalog.RefOf(record)
		// Signature tags can form a cycle, so skip the refs whose deliveries have led to this one.
		if ref == d.ref || slices.Contains(d.signedRefs, ref) {
			continue
		}
		if err := d.restoreSignature(ctx, record, desired.HoldsContent(imageRecord)); err != nil {
			return &causes.SignatureError{Ref: ref, Err: err}
		}
	}
	return nil
}

// restoreSignature delivers the signature in record if its tag is missing, and this delivery is responsible for
// it. isImageHeld is true if the signed image is pinned, staged or in a rollout.
func (d *delivery) restoreSignature(ctx context.Context, record *catalogv1.Record, isImageHeld bool) error {
	deliverer := d.deliverer
	ref := catalog.RefOf(record)
	wanted := deliverer.Desired.Project(record)
	stored, err := deliverer.Refs.Stored(ref)
	if err != nil {
		return err
	}
	if !deliverer.shouldRestore(wanted, stored, isImageHeld) {
		return nil
	}

	seenAt := deliverer.Env.Now()
	_, err = deliverer.Registry.Resolve(ctx, ref.Repository, ref.Tag)
	switch {
	case err == nil, errors.Is(err, registry.ErrPullRule):
		return nil // the tag exists, even if its pull is refused
	case !errors.Is(err, registry.ErrNotFound):
		return err
	}
	if err := deliverer.Node.CheckRecord(record); err != nil {
		return err
	}

	// Queue the signature afterwards. Its own worker may have seen that the tag was missing, and may have
	// listed that as a deletion.
	defer deliverer.Queue.Add(queue.KeyOf(ref))

	m := deliverer.newMove(wanted, tagMissing, seenAt)
	m.workerRef = d.workerRef
	m.signedRefs = append(slices.Clone(d.signedRefs), d.ref)
	checkUnchanged := func(context.Context) error {
		if current, _ := deliverer.Desired.Record(ref); current.GetRevision() != record.GetRevision() {
			return causes.ErrChanged
		}
		return nil
	}
	if err := deliverer.apply(ctx, m, checkUnchanged); err != nil {
		return err
	}
	return deliverer.finish(m, "" /* rollout */)
}

// shouldRestore reports whether the delivery of an image should also put the missing tag of its signature. stored
// is the stored state of the signature's ref.
func (dr *Deliverer) shouldRestore(signature *catalogv1.Record, stored refs.Stored, isImageHeld bool) bool {
	if signature.GetDeleted() || !dr.freezeAllows(signature, stored, tagMissing) {
		return false
	}

	ref := catalog.RefOf(signature)
	if dr.hasCompleteHold(ref.Repository, signature.GetTarget().GetDigest()) {
		return true // its content is here
	}
	if hasExpired := catalog.Optional(signature); hasExpired || !dr.Desired.Keeps(ref) {
		return false
	}

	// Base and BaseRevision are the digest and the revision that this site has last applied to the tag. For an
	// expired signature, only the revision is stored. After a failed put, neither field is set.
	hadTag := stored.Base != "" || stored.BaseRevision > 0
	// The first delivery of a signature is otherwise left to the worker of its own ref, because a push must not
	// wait for a signature that has a lower priority.
	return hadTag || isImageHeld
}
