package refs

import (
	"slices"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// firstRecordKey is the store's key for Table.created.
const firstRecordKey = "refs-created"

// loadFirstRecordTime reads when this site got its first record. A store from an older version has tags but no such time, so it
// counts as older than every freeze.
func (t *Table) loadFirstRecordTime() error {
	values, err := t.deps.Store.Values(firstRecordKey)
	if err != nil {
		return err
	}
	if value, ok := values[""]; ok {
		t.firstRecordAt, _ = time.Parse(time.RFC3339Nano, string(value))
		return nil
	}
	t.isNewSite = true
	return t.Each(func(catalog.Ref, Stored) bool {
		t.isNewSite = false
		return false
	})
}

// NoteFirstRecord stores the time at which a new site gets its first record. That is after the start of the freezes that
// it knows, whatever the clock of a new machine says. If the store fails, the next call tries again.
func (t *Table) NoteFirstRecord(snap *catalog.Snapshot) {
	t.firstRecordMu.Lock()
	defer t.firstRecordMu.Unlock()
	if !t.isNewSite {
		return
	}
	t.firstRecordAt = t.deps.Env.Now()
	for _, freeze := range snap.Freezes(t.firstRecordAt) {
		if since := freeze.GetSince().AsTime(); !t.firstRecordAt.After(since) {
			t.firstRecordAt = since.Add(time.Nanosecond)
		}
	}
	err := t.deps.Store.PutValue(firstRecordKey, []byte(t.firstRecordAt.Format(time.RFC3339Nano)))
	t.isNewSite = err != nil
}

// isNewerThan reports whether this site got its first record after the start of a freeze.
func (t *Table) isNewerThan(freeze *catalogv1.Freeze) bool {
	t.firstRecordMu.Lock()
	defer t.firstRecordMu.Unlock()
	return t.isNewSite || t.firstRecordAt.After(freeze.GetSince().AsTime())
}

// FrozenImage is what a frozen tag showed.
type FrozenImage struct {
	// Wanted makes the tag show that again. It is nil if there is nothing to put back.
	Wanted *catalogv1.Record
	// From is the record of headquarters that names the image: the current one, or a former one.
	From *catalogv1.Record
	// ReferrersUnknown means that From has only the digest of the image. Wanted lacks the referrers then, and must not be
	// delivered without them.
	ReferrersUnknown bool
}

// FrozenImage returns what a tag must get if the registry lacks it during a freeze. That is what this site has delivered last,
// or what the group had if the site is newer than the freeze. The only error is causes.ErrFrozenLost.
func (t *Table) FrozenImage(record *catalogv1.Record, st Stored) (FrozenImage, error) {
	view := t.deps.Desired
	now := t.deps.Env.Now()
	ref := catalog.RefOf(record)
	snap := view.Catalog()
	freeze := catalog.FirstFreeze(snap.Freezes(now), record, now)
	if frozen := record != nil && freeze != nil; !frozen {
		return FrozenImage{}, nil
	}
	if st.IsOld() || view.Shadows(ref.Repository) {
		return FrozenImage{}, nil // fanout does not manage this tag here
	}
	digest := st.Base
	known := true
	if digest == "" && t.isNewerThan(freeze) {
		digest, known = view.ServedAtFreeze(snap, freeze, record)
	}
	if !known {
		return FrozenImage{}, causes.ErrFrozenLost
	}
	if before, goesBack := view.PastFreezes(record, digest); goesBack {
		digest = before
	}
	if digest == "" || snap.Purged(ref.Repository, digest) {
		return FrozenImage{}, nil
	}
	if atFreeze, _ := snap.AtFreeze(freeze, record); catalog.Optional(view.Project(atFreeze)) {
		return FrozenImage{}, nil // no site gets an image that had expired
	}
	return t.DescribeFrozenImage(snap, record, digest)
}

// NoteShared stores an earlier image of a frozen tag as its base, if another member has put that into the shared registry
// while this one was away. After a wipe, this member would otherwise bring back an older image.
func (t *Table) NoteShared(record *catalogv1.Record, observed string) error {
	view := t.deps.Desired
	wanted := view.Project(record)
	newestFirst := append([]string{wanted.GetTarget().GetDigest()}, wanted.GetHistory()...)
	observedIndex := slices.Index(newestFirst, observed)
	if !view.Shared() || observed == "" || observedIndex < 0 {
		return nil
	}
	st, err := t.Stored(catalog.RefOf(record))
	isBehind := st.BaseRevision < record.GetRevision() && !slices.Contains(newestFirst[:observedIndex+1], st.Base)
	if err != nil || st.IsOld() || !isBehind {
		return err
	}
	observedRecord := &catalogv1.Record{
		Repository: record.GetRepository(),
		Tag:        record.GetTag(),
		Target:     &catalogv1.Descriptor{Digest: observed},
	}
	return t.MarkReturned(observedRecord, t.deps.Env.Now())
}

// DescribeFrozenImage returns the record with which a tag gets an image again. Only an image that headquarters has published under
// the tag qualifies, with the referrers that it had.
func (t *Table) DescribeFrozenImage(snap *catalog.Snapshot, record *catalogv1.Record, digest string) (FrozenImage, error) {
	view := t.deps.Desired
	if wanted := view.Project(record); catalog.TagDigest(wanted) == digest && !catalog.Optional(wanted) {
		return FrozenImage{Wanted: wanted, From: record}, nil
	}
	// It has an earlier revision, so that the current record still counts as new.
	wanted := &catalogv1.Record{
		Repository:  record.GetRepository(),
		Tag:         record.GetTag(),
		Revision:    record.GetRevision() - 1,
		Target:      &catalogv1.Descriptor{Digest: digest},
		PublishedAt: record.GetPublishedAt(),
		MaxFreeze:   record.GetMaxFreeze(),
	}
	records := append(snap.FormerRecords(catalog.RefOf(record)), record)
	slices.Reverse(records) // a later record may have more referrers
	for _, from := range records {
		if referrers, listed := referrersIn(from, digest); listed {
			wanted.Referrers = referrers
			return FrozenImage{Wanted: wanted, From: from}, nil
		}
	}
	for _, from := range records {
		if own := view.Project(from); own.GetTarget().GetDigest() == digest || slices.Contains(own.GetHistory(), digest) {
			return FrozenImage{Wanted: wanted, From: from, ReferrersUnknown: true}, nil
		}
	}
	return FrozenImage{}, causes.ErrFrozenLost
}

// referrersIn returns the referrers of an image, and whether a record lists them.
func referrersIn(record *catalogv1.Record, digest string) (referrers []*catalogv1.Descriptor, listed bool) {
	if catalog.Tombstone(record) && len(record.GetReferrers()) == 0 {
		return nil, false // an expiry or the rollback of a new tag leaves only the image
	}
	for _, image := range catalog.Images(record) {
		if image.Descriptor.GetDigest() == digest {
			return image.Referrers, true
		}
	}
	return nil, false
}

// HadImage reports whether a frozen tag had an image, even if that image is lost: see Had.
func (t *Table) HadImage(record *catalogv1.Record, st Stored) bool {
	image, err := t.FrozenImage(record, st)
	return image.Wanted != nil || err != nil
}
