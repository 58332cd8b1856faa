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
// While another record of the repository has the image, the purge is suspended, and the sites keep the image.

// purgeRetention is how long a purge stays in the catalog. Until then, sites also remove the image if a
// restored backup brings it back.
const purgeRetention = 365 * 24 * time.Hour

// IsPurge reports whether a record orders the sites to remove images.
func IsPurge(rec *catalogv1.Record) bool { return len(rec.GetLifecycle().GetPurged()) > 0 }

// StillPurges reports whether a record is a purge that is too recent to be pruned at the time now.
func StillPurges(rec *catalogv1.Record, now time.Time) bool {
	return IsPurge(rec) && now.Sub(rec.GetPublishedAt().AsTime()) < purgeRetention
}

// Purged reports whether an image must be removed from a repository: it was purged, and no other record has
// it.
func (s *Snapshot) Purged(repository, digest string) bool { return s.isPurged(repository, digest) }

func (s *state) isPurged(repository, digest string) bool {
	pin, _ := s.get(PinRef(repository, digest))
	hasImage := func(rec *catalogv1.Record) bool { return hasDigest(rec, digest) }
	return Purges(pin, digest) && !slices.ContainsFunc(s.recordsOf(repository), hasImage)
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
	switch {
	case m.level < feature.Lifecycle:
		return nil, refuse(ErrInvalid, "%s can't be purged yet: upgrade all agents of headquarters", ref)
	case IsPurge(stored):
		return e.repeatPurge(stored)
	case stored == nil:
		if err := validateDescriptor(ref.String(), unpublish.Target); err != nil {
			return nil, err
		}
		if PinnedDigest(ref.Tag) != unpublish.Target.Digest {
			return nil, refuse(ErrInvalid, "%s is not the pin of %s", ref, unpublish.Target.Digest)
		}
		e.records[ref] = newTombstone(ref, proto.CloneOf(unpublish.Target))
	case m.activeRolloutOf(stored) != nil:
		return nil, underRollout(ref, m.activeRolloutOf(stored))
	case len(Content(stored)) > 1:
		return nil, refuse(ErrInvalid, "%s has several images, and not all may have leaked: push a corrected image, roll "+
			"back or unpublish it; then purge %s@DIGEST ('fanoutctl describe %[1]s' lists the digests)", ref, ref.Repository)
	case Tombstone(stored) && len(stored.History) > 0 && m.stagesPush(ref):
		// A tombstone has only one target. With staged delivery, groups may have had other images, too.
		return nil, refuse(ErrInvalid, "%s may have had several images when it was deleted: purge %s@DIGEST "+
			"('fanoutctl describe %[1]s' lists the digests)", ref, ref.Repository)
	}

	rec := e.mutableRecord(ref)
	images := e.purge(rec)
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

// purge turns rec into the purge of its images, and returns these images. It also writes a purge under the ref
// of each image's pin, unless the image is pinned. Such a pin stays, and keeps the image until the pin itself
// is purged or deleted.
func (e *edit) purge(rec *catalogv1.Record) []Target {
	images := Images(rec)
	e.delete(rec)

	var digests []string
	for _, image := range images {
		digest := image.Descriptor.Digest
		digests = append(digests, digest)
		ref := PinRef(rec.Repository, digest)
		if stored := e.readRecord(ref); stored == nil {
			e.records[ref] = newTombstone(ref, image.Descriptor)
		} else if !Tombstone(stored) {
			// The image is pinned, so the pin stays.
			continue
		}

		pin := e.mutableRecord(ref)
		// Renew the purge even if it is equal to an earlier one, since the image may have been pushed again since then.
		e.touched[ref] = true
		pin.Target = image.Descriptor
		pin.Referrers = image.Referrers
		pin.Lifecycle = &catalogv1.Lifecycle{Purged: []string{digest}}
	}

	rec.Origin = ""
	rec.Traceparent = ""
	rec.Lifecycle = &catalogv1.Lifecycle{Purged: sortedOnce(digests)}
	return images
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
// The pin kept that purge from writing its second tombstone, so only the tag's record stores the purge. The next
// push to the tag would replace that record, and sites that are offline would keep the image.
func (e *edit) resumePurge(rec *catalogv1.Record) {
	digest := PinnedDigest(rec.Tag)
	if digest == "" || e.machine.level < feature.ResumePurge {
		return
	}

	purgesImage := func(other *catalogv1.Record) bool { return Purges(other, digest) }
	if slices.ContainsFunc(e.machine.recordsOf(rec.Repository), purgesImage) {
		e.purge(rec)
		e.preventReturn(rec.Repository, digest)
	}
}

// preventReturn prevents a purged image from returning to a tag. It drops the conflicts that the image lost.
// It settles the rollouts that replaced the image, so that they can't be rolled back. If no record has the
// image after that, it also purges the tags of the image's signatures and attestations.
func (e *edit) preventReturn(repository, digest string) {
	var signatures []Ref
	stillUsed := false
	for _, stored := range e.machine.recordsOf(repository) {
		ref := RefOf(stored)
		for _, c := range slices.Collect(e.machine.conflictsOf(ref)) {
			if c.Target.Digest == digest {
				e.machine.conflicts.Delete(c)
			}
		}
		if isPromotedOver(e.readRecord(ref), digest) {
			e.settleAll(e.mutableRecord(ref))
		}

		stillUsed = stillUsed || hasDigest(e.readRecord(ref), digest)
		if SignedDigest(ref.Tag) == digest && !IsPurge(stored) && e.machine.activeRolloutOf(stored) == nil {
			signatures = append(signatures, ref)
		}
	}

	if stillUsed {
		return
	}
	for _, ref := range signatures {
		e.purge(e.mutableRecord(ref))
	}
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
// ordinary deletion of its tag would remove the image for good.
//
// A push that happened before a purge, but is only published now, does not end that purge. stored is the record
// that the publish replaces, or nil.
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
		pushedBeforePurge := p.PushedAt != nil && p.PushedAt.AsTime().Before(old.PublishedAt.AsTime())
		if Purges(old, digest) && old.Tag != p.Tag && !pushedBeforePurge {
			rec := e.mutableRecord(RefOf(old))
			rec.Lifecycle = &catalogv1.Lifecycle{Purged: without(old.Lifecycle.Purged, []string{digest})}
		}
	}
}

// clearPurge removes the list of purged images from a record. It is for a record that is no longer a
// tombstone.
func clearPurge(rec *catalogv1.Record) {
	if IsPurge(rec) {
		rec.Lifecycle = proto.CloneOf(rec.Lifecycle)
		rec.Lifecycle.Purged = nil
	}
}
