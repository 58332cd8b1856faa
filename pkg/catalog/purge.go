package catalog

import (
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// A purge removes an image from all sites for good, for example because it has leaked a secret. It is a tombstone (the
// record of a deleted tag) that lists the images which every site must remove.
//
// The usual fix for a leak is a push to the same tag, and that replaces the tag's tombstone. So each purged image also
// gets a second tombstone, under the ref of its pin (see PinRef), which such a push does not replace. For example, a
// purge of app/web:1 writes app/web:1 and app/web:fanout-pin.<hex>.
//
// While another record of the repository has the image, the purge is suspended, and the sites keep the image: see
// purge_suspended.go.

// purgeRetention is how long a purge stays in the catalog. Until then, sites also remove the image if a
// restored backup brings it back.
const purgeRetention = 365 * 24 * time.Hour

// IsPurge reports whether a record orders the sites to remove images.
func IsPurge(rec *catalogv1.Record) bool { return len(rec.GetLifecycle().GetPurged()) > 0 }

// StillPurges reports whether a record is a purge that is too recent to be pruned at the time now.
func StillPurges(rec *catalogv1.Record, now time.Time) bool {
	return IsPurge(rec) && now.Sub(rec.GetPublishedAt().AsTime()) < purgeRetention
}

// Purged reports whether an image must be removed from a repository: it was purged, and headquarters has not
// suspended that. An older headquarters marks no purge as suspended, so no record here may have the image either.
func (s *Snapshot) Purged(repository, digest string) bool { return s.isPurged(repository, digest) }

func (s *state) isPurged(repository, digest string) bool {
	pin, _ := s.get(PinRef(repository, digest))
	hasImage := func(rec *catalogv1.Record) bool { return hasDigest(rec, digest) }
	return hasEffectivePurge(pin, digest) && !slices.ContainsFunc(s.recordsOf(repository), hasImage)
}

func (s *state) recordsOf(repository string) []*catalogv1.Record {
	return slices.Collect(s.records.decodeAll(s.records.inRepository(repository)))
}

// hasDigest reports whether a record gives an image to any group, either as its own target or through one of
// its layers (Record.Releases).
func hasDigest(rec *catalogv1.Record, digest string) bool {
	return TagDigest(rec) == digest || slices.ContainsFunc(rec.GetReleases(), func(l *layer) bool {
		return l.Target.GetDigest() == digest
	})
}

// purge turns a record into a purge, and returns the refs that changed. stored is the current record. It is
// nil if an image is purged by its digest, and the ref of its pin has no record.
func (m *Machine) purge(unpublish *catalogv1.Unpublish, stored *catalogv1.Record, actor string) ([]Ref, *Refusal) {
	ref := Ref{unpublish.Repository, unpublish.Tag}
	e := m.newEdit(actor)
	if m.level < feature.Lifecycle {
		return nil, refuse(ErrInvalid, "%s can't be purged yet: upgrade all agents of headquarters", ref)
	}
	if IsPurge(stored) {
		return e.repeatPurge(stored)
	}
	if err := m.checkMayPurge(ref, stored, unpublish.Target); err != nil {
		return nil, err
	}

	if stored == nil {
		e.records[ref] = newTombstone(ref, proto.CloneOf(unpublish.Target))
	}
	rec := e.mutableRecord(ref)
	images := e.makePurge(rec)
	rec.RemovalTraceparent = unpublish.Traceparent
	if unpublish.Decided != nil {
		// The change repeats a purge that a restore has lost. Keep the epoch and the revision of the original.
		e.recordDecision(ref, proto.CloneOf(unpublish.Decided))
	}

	// No conflict or rollback may bring the images back.
	for _, image := range images {
		e.preventReturn(ref.Repository, image.Descriptor.Digest)
	}
	return e.commit(ref), nil
}

// checkMayPurge refuses a purge during a rollout, and a purge that does not identify exactly one image. If stored is
// nil, target is the image, and ref must be the ref of its pin.
func (m *Machine) checkMayPurge(ref Ref, stored *catalogv1.Record, target *catalogv1.Descriptor) *Refusal {
	if stored == nil {
		if err := validateDescriptor(ref.String(), target); err != nil {
			return err
		}
		if PinnedDigest(ref.Tag) != target.Digest {
			return refuse(ErrInvalid, "%s is not the pin of %s", ref, target.Digest)
		}
		return nil
	}

	if r := m.activeRolloutOf(stored); r != nil {
		return underRollout(ref, r)
	}
	if len(Content(stored)) > 1 {
		return refuse(ErrInvalid, "%s has several images, and not all may have leaked: push a corrected image, roll "+
			"back or unpublish it; then purge %s@DIGEST ('fanoutctl describe %[1]s' lists the digests)", ref, ref.Repository)
	}
	// A tombstone has only one target. With staged delivery, groups may have had images of its history, too.
	if Tombstone(stored) && len(stored.History) > 0 && m.stagesPush(ref) {
		return refuse(ErrInvalid, "%s may have had several images when it was deleted: purge %s@DIGEST "+
			"('fanoutctl describe %[1]s' lists the digests)", ref, ref.Repository)
	}
	return nil
}

func newTombstone(ref Ref, target *catalogv1.Descriptor) *catalogv1.Record {
	return &catalogv1.Record{Repository: ref.Repository, Tag: ref.Tag, Target: target, Deleted: true}
}

// Images returns the images that a purge of a record removes: its content or, for a tombstone, its last
// target.
func Images(rec *catalogv1.Record) []Target {
	if Tombstone(rec) {
		return []Target{{rec.Target, rec.Referrers}}
	}
	return Content(rec)
}

// makePurge turns rec into the purge of its images, and returns these images.
func (e *edit) makePurge(rec *catalogv1.Record) []Target {
	images := Images(rec)
	e.delete(rec)

	var digests []string
	for _, image := range images {
		digests = append(digests, image.Descriptor.Digest)
		e.writeSecondTombstone(rec.Repository, image)
	}

	rec.Origin = ""
	rec.Traceparent = ""
	rec.Lifecycle = &catalogv1.Lifecycle{Purged: sortedOnce(digests)}
	return images
}

// writeSecondTombstone stores the purge of an image under the ref of its pin. If the image is pinned, it does
// nothing: the pin keeps the image until the pin itself is purged or deleted.
func (e *edit) writeSecondTombstone(repository string, image Target) {
	digest := image.Descriptor.Digest
	ref := PinRef(repository, digest)
	current := e.readRecord(ref)
	if current != nil && !Tombstone(current) {
		return
	}
	if current == nil {
		e.records[ref] = newTombstone(ref, image.Descriptor)
	}

	tombstone := e.mutableRecord(ref)
	tombstone.Target = image.Descriptor
	tombstone.Referrers = image.Referrers
	tombstone.Lifecycle = &catalogv1.Lifecycle{Purged: []string{digest}}
	// Store it even if it equals an earlier purge, since the image may have been pushed again since then.
	e.touched[ref] = true
}

// repeatPurge handles the purge of a record that is a purge already.
//
// For example, app/web:1 is purged while app/web:live has the same image, so the sites keep the image. A fix is then
// promoted to app/web:live. Now the image stays only because the fix can be rolled back. repeatPurge makes such
// rollbacks impossible. If there is none, it refuses the change as unchanged.
func (e *edit) repeatPurge(purge *catalogv1.Record) ([]Ref, *Refusal) {
	var replacedDigests []string
	for _, digest := range purge.Lifecycle.Purged {
		hasReplaced := func(rec *catalogv1.Record) bool { return isPromotedOver(rec, digest) }
		if slices.ContainsFunc(e.machine.recordsOf(purge.Repository), hasReplaced) {
			replacedDigests = append(replacedDigests, digest)
		}
	}
	if len(replacedDigests) == 0 || e.machine.level < feature.ResumePurge {
		return nil, refuse(ErrUnchanged, "%s is purged already", RefOf(purge))
	}

	for _, digest := range replacedDigests {
		e.preventReturn(purge.Repository, digest)
	}
	return e.commit(RefOf(purge)), nil
}

// resumePurge is called for a record that is being deleted. If the record is a pin, and a tag with the pinned
// image was purged earlier, it turns the pin into a purge of that image.
//
// That purge has no second tombstone yet, because the pin occupied its ref. Without one, the next push to the tag
// would replace the only record of the purge, and sites that are offline would keep the image.
func (e *edit) resumePurge(rec *catalogv1.Record) {
	digest := PinnedDigest(rec.Tag)
	if digest == "" || e.machine.level < feature.ResumePurge {
		return
	}

	purgesImage := func(other *catalogv1.Record) bool { return Purges(other, digest) }
	if slices.ContainsFunc(e.machine.recordsOf(rec.Repository), purgesImage) {
		e.makePurge(rec)
		e.preventReturn(rec.Repository, digest)
	}
}

// preventReturn prevents a purged image from returning to a tag through a conflict or a rollback. If no record has
// the image after that, it also purges the tags of the image's signatures and attestations.
func (e *edit) preventReturn(repository, digest string) {
	var signatures []Ref
	stillUsed := false
	for _, stored := range e.machine.recordsOf(repository) {
		ref := RefOf(stored)
		e.dropConflictsLostBy(ref, digest)
		// Settling would make an upgrade final. So the purge of its previous build stays suspended until then.
		if !e.machine.isUpgradeRef(ref) && isPromotedOver(e.readRecord(ref), digest) {
			e.settleAll(e.mutableRecord(ref)) // A settled rollout can't be rolled back.
		}

		// Read the record again, since settling may have removed the image from it.
		if hasDigest(e.readRecord(ref), digest) {
			stillUsed = true
		}
		if e.machine.isSignatureToPurge(stored, digest) {
			signatures = append(signatures, ref)
		}
	}

	if stillUsed {
		return
	}
	for _, ref := range signatures {
		e.makePurge(e.mutableRecord(ref))
	}
}

// dropConflictsLostBy drops the conflicts over a ref that an image has lost, so that nobody can still choose it.
func (e *edit) dropConflictsLostBy(ref Ref, digest string) {
	for _, c := range slices.Collect(e.machine.conflictsOf(ref)) {
		if c.Target.Digest == digest {
			e.machine.conflicts.Delete(c)
		}
	}
}

// isSignatureToPurge reports whether a record signs an image, is not purged yet, and is not held by a rollout.
func (m *Machine) isSignatureToPurge(rec *catalogv1.Record, image string) bool {
	return SignedDigest(rec.Tag) == image && !IsPurge(rec) && m.activeRolloutOf(rec) == nil
}

// isPromotedOver reports whether a record still has the image with a digest, although the record's last rollout
// has brought another image. A rollback could then return to that digest.
func isPromotedOver(rec *catalogv1.Record, digest string) bool {
	for _, l := range slices.Backward(rec.Releases) {
		if l.Rollout != noRollout {
			return l.Target.GetDigest() != digest && hasDigest(rec, digest)
		}
	}
	return false
}

// checkNotPurged refuses to give a ref a purged image. It is for the changes that don't come from a push to a
// registry of headquarters, since only a new push may bring such an image back.
func (m *Machine) checkNotPurged(ref Ref, digest string) *Refusal {
	if m.level < feature.Lifecycle {
		return nil
	}
	stored, _ := m.get(ref)
	if Purges(stored, digest) || m.isPurged(ref.Repository, digest) {
		return refuse(ErrInvalid, "%s: %s was purged, which can't be undone: push another image", ref, digest)
	}
	return nil
}

// endPurges removes an image from the purges in its repository when the image is pushed again. Otherwise the next
// ordinary deletion of its tag would remove the image for good. stored is the record that the publish replaces, or nil.
func (e *edit) endPurges(stored *catalogv1.Record, p *catalogv1.Publish) {
	digest := p.Target.Digest
	if _, hasPinRecord := e.machine.get(PinRef(p.Repository, digest)); !hasPinRecord {
		return // A purged image has a record under the ref of its pin.
	}
	isFromPerson := p.Origin == ""
	if isFromPerson || hasDigest(stored, digest) {
		return // This is no new push of the image.
	}

	for _, old := range e.machine.recordsOf(p.Repository) {
		if !Purges(old, digest) {
			continue
		}
		if old.Tag == p.Tag {
			continue // The publish replaces this record anyway.
		}
		if p.PushedAt != nil && p.PushedAt.AsTime().Before(old.PublishedAt.AsTime()) {
			continue // The push happened before the purge, and is only published now.
		}
		rec := e.mutableRecord(RefOf(old))
		rec.Lifecycle = &catalogv1.Lifecycle{Purged: without(old.Lifecycle.Purged, []string{digest})}
	}
}

// clearPurge removes the list of purged images from a record. It is for a record that is no longer a
// tombstone.
func clearPurge(rec *catalogv1.Record) {
	if IsPurge(rec) {
		rec.Lifecycle = proto.CloneOf(rec.Lifecycle)
		rec.Lifecycle.Purged = nil
		rec.Lifecycle.PurgeSuspended = nil
	}
}
