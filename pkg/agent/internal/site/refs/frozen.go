package refs

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/store"
)

// A freeze stops all changes of tags in a group. But a registry may lack a frozen tag, because it has lost the
// tag or because the site is new. The tag must then get the image that it had before the freeze, and not that
// of the current record. This file finds that image:
//
//   - A site that has delivered the tag uses its stored "base", the digest that it delivered last.
//   - A site that got its first record during the freeze has no base. It uses the image that the group had when the
//     freeze started. To recognize this case, each site stores when it got its first record.
//
// The image is delivered with its referrers, which are the signatures and other artifacts that refer to it.

// firstRecordKey is the store's key for Table.firstRecordAt.
const firstRecordKey = "refs-created"

// loadFirstRecordTime reads from the store when this site got its first record. A store of an older version
// has the states of tags, but not this time. The time then stays zero, so the site counts as older than every
// freeze.
func (t *Table) loadFirstRecordTime() error {
	values, err := t.deps.Store.Values(firstRecordKey)
	if err != nil {
		return err
	}
	// Values takes a prefix and strips it from the keys, so the value of the exact key is under "".
	if value, ok := values[""]; ok {
		t.firstRecordAt, _ = time.Parse(time.RFC3339Nano, string(value))
		return nil
	}

	// Without a stored time, the site is new only if it has not stored any ref either.
	t.isNewSite = true // until Each finds a first ref
	return t.Each(func(catalog.Ref, Stored) bool {
		t.isNewSite = false
		return false
	})
}

// NoteFirstRecord stores the time at which a new site gets its first record. It does nothing if the site is
// not new. If the time can't be stored, the next call tries again.
func (t *Table) NoteFirstRecord(snap *catalog.Snapshot) {
	t.firstRecordMu.Lock()
	defer t.firstRecordMu.Unlock()
	if !t.isNewSite {
		return
	}

	// The clock of a new machine may be wrong. So make sure that the time is after the start of each known
	// freeze.
	t.firstRecordAt = t.deps.Env.Now()
	for _, freeze := range snap.Freezes(t.firstRecordAt) {
		if since := freeze.GetSince().AsTime(); !t.firstRecordAt.After(since) {
			t.firstRecordAt = since.Add(time.Nanosecond)
		}
	}

	if err := t.deps.Store.PutValue(firstRecordKey, []byte(t.firstRecordAt.Format(time.RFC3339Nano))); err == nil {
		t.isNewSite = false
	}
}

// isNewerThan reports whether this site got its first record after the start of a freeze.
func (t *Table) isNewerThan(freeze *catalogv1.Freeze) bool {
	t.firstRecordMu.Lock()
	defer t.firstRecordMu.Unlock()
	return t.isNewSite || t.firstRecordAt.After(freeze.GetSince().AsTime())
}

// FrozenImage describes the image that a tag pointed to before a freeze.
type FrozenImage struct {
	// Wanted is a record that makes the tag point to the image again. It is nil if there is nothing to put
	// back.
	Wanted *catalogv1.Record
	// From is the record of headquarters that names the image. It is the current record or a former one.
	From *catalogv1.Record
	// ReferrersUnknown means that From has only the digest of the image. Wanted then lacks the referrers, and
	// must not be delivered until they are added.
	ReferrersUnknown bool
}

// FrozenImage returns the image that a tag must get if the registry lacks the tag during a freeze. That is the
// image that this site has delivered last. If the site is newer than the freeze, it is the image that the
// group had when the freeze started.
//
// The result is the zero value if the tag is not frozen, or if there is nothing to put back. The only error is
// causes.ErrFrozenLost, which means that the image can't be determined.
func (t *Table) FrozenImage(record *catalogv1.Record, st Stored) (FrozenImage, error) {
	view := t.deps.Desired
	now := t.deps.Env.Now()
	ref := catalog.RefOf(record)
	snap := view.Catalog()
	freeze := catalog.FirstFreeze(snap.Freezes(now), record, now)
	if record == nil || freeze == nil {
		return FrozenImage{}, nil
	}
	if st.IsOld() || view.Shadows(ref.Repository) {
		// The tag dates from before the agent was installed, or the repository is in shadow mode. So fanout
		// does not manage the tag here.
		return FrozenImage{}, nil
	}

	digest, known := t.digestBeforeFreeze(snap, freeze, record, st)
	if !known {
		return FrozenImage{}, causes.ErrFrozenLost
	}

	// A person can let frozen groups follow a rollback. The tag then gets the image from before the rollout.
	if before, goesBack := view.RollbackDespiteFreezes(record, digest); goesBack {
		digest = before
	}

	if digest == "" || snap.Purged(ref.Repository, digest) {
		return FrozenImage{}, nil
	}
	recordAtFreeze, _ := snap.AtFreeze(freeze, record)
	if hadExpired := catalog.Optional(view.Project(recordAtFreeze)); hadExpired {
		return FrozenImage{}, nil // no site gets an image that had expired
	}

	return t.DescribeFrozenImage(snap, record, digest)
}

// digestBeforeFreeze returns the digest that a tag pointed to before a freeze, or "" if the tag did not exist.
// known is false if that can't be determined.
func (t *Table) digestBeforeFreeze(
	snap *catalog.Snapshot, freeze *catalogv1.Freeze, record *catalogv1.Record, st Stored,
) (digest string, known bool) {
	if st.Base == "" && t.isNewerThan(freeze) {
		return t.deps.Desired.ServedAtFreeze(snap, freeze, record)
	}
	return st.Base, true
}

// NoteShared updates the base of a frozen tag in a registry that several members share. observed is the digest
// that the tag points to. That digest becomes the base if the record lists it as a newer image than the stored
// base.
//
// That happens if another member has put the image while this site was away. With the outdated base, this site
// would bring back an older image after the registry is wiped.
func (t *Table) NoteShared(record *catalogv1.Record, observed string) error {
	view := t.deps.Desired
	if !view.IsStorageShared() || observed == "" {
		return nil
	}

	newestFirst := t.imagesOf(record)
	observedIndex := slices.Index(newestFirst, observed)
	if observedIndex < 0 {
		return nil // the record does not list the image
	}
	sameOrNewer := newestFirst[:observedIndex+1]

	st, err := t.Stored(catalog.RefOf(record))
	if err != nil {
		return err
	}
	if st.IsOld() {
		return nil // fanout does not manage the tag here
	}
	if st.BaseRevision >= record.GetRevision() || slices.Contains(sameOrNewer, st.Base) {
		return nil // the base is not outdated
	}

	return t.setSharedBase(record, st, observed, t.deps.Env.Now())
}

// NoteRemembered is like NoteShared, for a tag that the registry has lost. remembered has the bases of the other members.
// The error wraps causes.ErrFrozenLost if it can't be determined which image is the newest.
func (t *Table) NoteRemembered(record *catalogv1.Record, freeze *catalogv1.Freeze, st Stored, remembered []string) error {
	snap := t.deps.Desired.Catalog()

	// If the group was to have no such tag at the freeze, a member without a base has seen its removal.
	served, known := t.deps.Desired.ServedAtFreeze(snap, freeze, record)
	if known && served == "" && slices.Contains(remembered, "") {
		return t.setSharedBase(record, st, "", st.At)
	}

	// Pushes during the freeze change the order of the record's history, and drop its older images.
	atFreeze, _ := snap.AtFreeze(freeze, record)
	newestFirst := t.imagesOf(cmp.Or(atFreeze, record))

	remembered = append(slices.Clone(remembered), st.Base)
	isOther := func(digest string) bool { return digest != "" && digest != st.Base }
	if !slices.ContainsFunc(remembered, isOther) {
		return nil
	}

	i := slices.IndexFunc(newestFirst, func(digest string) bool { return digest != "" && slices.Contains(remembered, digest) })
	if i < 0 {
		return fmt.Errorf("%w: the members that share the registry remember different images", causes.ErrFrozenLost)
	}
	if newestFirst[i] == st.Base {
		return nil
	}

	// The state keeps its time. With a time after the loss, the missing tag would look deleted by a person.
	return t.setSharedBase(record, st, newestFirst[i], st.At)
}

// imagesOf returns the digests that a record gives and has given this group, the newest first.
func (t *Table) imagesOf(record *catalogv1.Record) []string {
	wanted := t.deps.Desired.Project(record)
	return append([]string{wanted.GetTarget().GetDigest()}, wanted.GetHistory()...)
}

// setSharedBase stores as the base an image that another member has delivered, or "" for its removal of the tag. The
// stored revision stays, so the record still counts as new. But it must not be 0, or the tag would look older than the agent.
func (t *Table) setSharedBase(record *catalogv1.Record, st Stored, digest string, at time.Time) error {
	delivered := &catalogv1.Record{
		Repository: record.GetRepository(),
		Tag:        record.GetTag(),
		Target:     &catalogv1.Descriptor{Digest: digest},
	}
	st = st.InEpochOf(t.deps.Desired.Catalog())
	return t.setBase(delivered, store.RefState{BaseRevision: max(st.BaseRevision, 1), Epoch: st.Epoch, At: at})
}

// DescribeFrozenImage returns the FrozenImage that makes the tag of a record point to digest again. Only an
// image that headquarters has published under this tag qualifies, together with the referrers that it had. For
// any other digest, it returns causes.ErrFrozenLost.
func (t *Table) DescribeFrozenImage(snap *catalog.Snapshot, record *catalogv1.Record, digest string) (FrozenImage, error) {
	view := t.deps.Desired
	current := view.Project(record) // the record as it applies to this group
	hasExpired := catalog.Optional(current)
	if catalog.TagDigest(current) == digest && !hasExpired {
		return FrozenImage{Wanted: current, From: record}, nil
	}

	// Make up a record for the former image. It gets an earlier revision, so that the current record still counts
	// as new after the freeze.
	wanted := &catalogv1.Record{
		Repository:  record.GetRepository(),
		Tag:         record.GetTag(),
		Revision:    record.GetRevision() - 1,
		Target:      &catalogv1.Descriptor{Digest: digest},
		PublishedAt: record.GetPublishedAt(),
		MaxFreeze:   record.GetMaxFreeze(),
	}

	// Prefer a record that lists the image with its referrers. Search the newest record first, since it may
	// list more referrers.
	records := append(snap.FormerRecords(catalog.RefOf(record)), record)
	slices.Reverse(records)
	for _, from := range records {
		if referrers, listed := referrersIn(from, digest); listed {
			wanted.Referrers = referrers
			return FrozenImage{Wanted: wanted, From: from}, nil
		}
	}

	// Otherwise, use a record that has at least the digest.
	for _, from := range records {
		projected := view.Project(from)
		if projected.GetTarget().GetDigest() == digest || slices.Contains(projected.GetHistory(), digest) {
			return FrozenImage{Wanted: wanted, From: from, ReferrersUnknown: true}, nil
		}
	}

	return FrozenImage{}, causes.ErrFrozenLost
}

// referrersIn returns the referrers that a record lists for the image with the given digest. listed is false
// if the record has no information about the referrers of that image.
func referrersIn(record *catalogv1.Record, digest string) (referrers []*catalogv1.Descriptor, listed bool) {
	if catalog.Tombstone(record) && len(record.GetReferrers()) == 0 {
		// The record is that of a deleted tag. After an expiry or the rollback of a new tag, it names only the
		// image, without its referrers.
		return nil, false
	}
	for _, image := range catalog.Images(record) {
		if image.Descriptor.GetDigest() == digest {
			return image.Referrers, true
		}
	}
	return nil, false
}

// HadImage reports whether a frozen tag had an image before the freeze, even if that image is lost. See
// Table.FrozenImage.
func (t *Table) HadImage(record *catalogv1.Record, st Stored) bool {
	// The only error is ErrFrozenLost, which means that there was an image.
	image, err := t.FrozenImage(record, st)
	return image.Wanted != nil || err != nil
}
