package catalog

import (
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/feature"
	"github.com/fanout-io/fanout/internal/rules/recovery"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// A purge is suspended while another record of the repository has its image. Only headquarters has all records, so only
// headquarters decides that, and writes it into the purge's records (Lifecycle.PurgeSuspended). The change that
// takes the image from the last other record also gives these records a new revision, in which the purge is effective.
//
// So a site does not remove an image just because its catalog lacks the other record, as it can during a resync.

// hasEffectivePurge reports whether a record purges an image, and headquarters has not suspended that.
func hasEffectivePurge(rec *catalogv1.Record, digest string) bool {
	return Purges(rec, digest) && !slices.Contains(rec.GetLifecycle().GetPurgeSuspended(), digest)
}

// decidePurges updates the purges of the images that this edit gives to a record, or takes from one. It adds their
// records to the edit.
func (e *edit) decidePurges() {
	if e.machine.level < feature.SuspendedPurges {
		return
	}

	repositories := map[string]bool{}
	for ref, rec := range e.records {
		if e.mayChangePurge(rec) {
			repositories[ref.Repository] = true
		}
	}
	for _, repository := range slices.Sorted(maps.Keys(repositories)) {
		e.decidePurgesIn(repository)
	}
}

// mayChangePurge reports whether a record of this edit is a purge or a pin, or has or had an image that may be purged.
// Most changes need not read the other records of their repository.
func (e *edit) mayChangePurge(rec *catalogv1.Record) bool {
	if IsPurge(rec) || PinnedDigest(rec.Tag) != "" {
		return true
	}

	// A purged image has a tombstone under the ref of its pin, unless that pin keeps it.
	mayBePurged := func(image Target) bool {
		pin, found := e.machine.get(PinRef(rec.Repository, image.Descriptor.GetDigest()))
		return found && Tombstone(pin)
	}
	stored, _ := e.machine.get(RefOf(rec))
	return slices.ContainsFunc(Content(rec), mayBePurged) || slices.ContainsFunc(Content(stored), mayBePurged)
}

// decidePurgesIn updates all purges of a repository.
func (e *edit) decidePurgesIn(repository string) {
	records := map[Ref]*catalogv1.Record{}
	for _, rec := range e.machine.recordsOf(repository) {
		records[RefOf(rec)] = rec
	}
	for ref, rec := range e.records {
		if ref.Repository == repository {
			records[ref] = rec
		}
	}

	isUsed := map[string]bool{}
	for _, rec := range records {
		for _, image := range Content(rec) {
			isUsed[image.Descriptor.GetDigest()] = true
		}
	}

	for ref, rec := range records {
		if Tombstone(rec) {
			isUnused := func(digest string) bool { return !isUsed[digest] }
			e.setSuspended(ref, slices.DeleteFunc(slices.Clone(rec.GetLifecycle().GetPurged()), isUnused))
		}
	}
}

// setSuspended sets the images whose purge is suspended in the record of a ref.
func (e *edit) setSuspended(ref Ref, digests []string) {
	if slices.Equal(e.readRecord(ref).GetLifecycle().GetPurgeSuspended(), digests) {
		return
	}

	// The time of a purge decides whether a push ends it. So that time stays, unless the record changes anyway.
	stored, _ := e.machine.get(ref)
	if proto.Equal(stored, e.readRecord(ref)) && !e.touched[ref] {
		e.keepsAuthor = append(e.keepsAuthor, ref)
	}

	rec := e.mutableRecord(ref)
	rec.Lifecycle = proto.CloneOf(rec.Lifecycle)
	rec.Lifecycle.PurgeSuspended = digests
}

// resumePurgesAfterChoice is called for a rollout that has ended. If the rollout has decided a tag after a restore, and has
// replaced a purged image there, it can no longer be rolled back.
//
// An undecided tag keeps the images of the backup, and so suspends even a purge that had taken effect. Nobody knows that such a
// purge needs to be repeated.
func (e *edit) resumePurgesAfterChoice(rollout *catalogv1.Rollout) {
	if rollout.Phase != RolloutSucceeded || e.machine.level < feature.SuspendedPurges {
		return
	}

	var purged []Ref // The refs of the pins of the purged images.
	for _, it := range rollout.Items {
		rec := e.readRecord(itemRef(it))
		if !slices.ContainsFunc(rec.GetReleases(), recovery.IsCandidate) {
			continue
		}

		for _, image := range Content(rec) {
			digest := image.Descriptor.GetDigest()
			pin := PinRef(rec.Repository, digest)
			if Purges(e.readRecord(pin), digest) && isPromotedOver(rec, digest) {
				purged = append(purged, pin)
			}
		}
	}

	for _, pin := range purged {
		e.preventReturn(pin.Repository, PinnedDigest(pin.Tag))
	}
}

// suspendEarlierPurges marks the suspended purges that a lower feature level has stored, also in a restored catalog. It
// returns the refs that changed.
func (m *Machine) suspendEarlierPurges() []Ref {
	if !m.isHeadquarters || m.groupLevel < feature.SuspendedPurges {
		return nil
	}

	repositories := map[string]bool{}
	for rec := range m.records.decodeAll(m.records.marked.Scan) {
		if IsPurge(rec) {
			repositories[rec.Repository] = true
		}
	}

	e := m.newEdit(fanoutActor)
	for _, repository := range slices.Sorted(maps.Keys(repositories)) {
		e.decidePurgesIn(repository)
	}
	if len(e.records) == 0 {
		return nil
	}
	return e.commit(Ref{} /* no ref goes first */)
}
