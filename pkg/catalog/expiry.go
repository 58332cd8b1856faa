package catalog

import (
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// Headquarters can be configured not to propagate the deletions in its registries. A deleted tag then goes through
// these states:
//
//  1. It has "lapsed" at a site of headquarters whose registry has deleted it. The deletion is only listed.
//  2. When it has lapsed in all registries of headquarters, its record expires: sites that have the image keep it,
//     and no other site gets it. Pins and live releases do not expire: see Expiry.Lasts.
//  3. When no site has the image any more, the record becomes a tombstone, which can be pruned.
//
// A record's base is the image that groups serve by default, and its layers give some groups other images. If an
// expired record gets a layer, only its base stays expired. The field Lifecycle.expired_at encodes all cases:
//
//	absent    nothing has expired
//	zero      only the base has expired (ExpiredBase)
//	a time    the whole record has expired (Optional)

// Optional reports whether a record requires nothing of any site, because it has expired, or has become a
// tombstone after it expired. A site that has the tag keeps it.
func Optional(rec *catalogv1.Record) bool { return rec.GetLifecycle().GetExpiredAt().GetSeconds() != 0 }

// ExpiredBase returns the digest of a record's base if only the base has expired, and "" otherwise. That
// happens when a staged push or a promotion puts a layer on an expired record. Its field expired_at is then
// present, but zero. For the groups that serve the base, the record is still Optional: see Project.
func ExpiredBase(rec *catalogv1.Record) string {
	if !hasOnlyBaseExpired(rec) {
		return ""
	}
	return TagDigest(rec)
}

// hasOnlyBaseExpired reports whether the field expired_at is present, but zero.
func hasOnlyBaseExpired(rec *catalogv1.Record) bool {
	return rec.GetLifecycle().GetExpiredAt() != nil && !Optional(rec)
}

// expireOnlyBase must be called when rec gets a new layer. If the stored record or its base has expired, it marks
// rec so that the base stays expired, and the new layer does not count as expired: see ExpiredBase.
func expireOnlyBase(stored, rec *catalogv1.Record) {
	if stored.GetLifecycle().GetExpiredAt() != nil {
		setExpiry(rec, &timestamppb.Timestamp{}) // A zero time means that only the base has expired.
	}
}

// reviveBase reverses expireOnlyBase in the cases that endsBaseExpiry lists. rec is the changed record, and
// stored is the record that it replaces.
func reviveBase(stored, rec *catalogv1.Record) {
	if hasOnlyBaseExpired(rec) && endsBaseExpiry(stored, rec) {
		setExpiry(rec, nil) // Nil means that nothing has expired.
	}
}

// endsBaseExpiry reports whether the change from stored to rec ends the expiry of the base.
func endsBaseExpiry(stored, rec *catalogv1.Record) bool {
	base := TagDigest(rec)
	if base == "" || base != TagDigest(stored) {
		return true // The base was deleted or replaced.
	}
	if len(rec.Releases) == 0 {
		return true // No layer remains.
	}

	for _, l := range rec.Releases {
		if l.Target.GetDigest() == base {
			return true // A layer has the same image as the base.
		}
	}
	for _, l := range stored.Releases {
		for _, group := range l.Groups {
			if releaseOf(rec, group) == nil {
				return true // A rollback returns the group from a layer to the base.
			}
		}
	}
	return false
}

// Lapsed reports whether the registry of a site has deleted a tag that stays deleted there, although the
// record has not expired. Only the catalog of headquarters has this information.
func (s *Snapshot) Lapsed(ref Ref, site string) bool {
	d := s.Deletion(ref, site)
	return d.GetExpires() && !d.GetRestore()
}

// SitesKeeping returns the names of the members that have a registry in which a tag has not lapsed. Members
// that share a storage count as one registry.
func (s *Snapshot) SitesKeeping(ref Ref) (sites []string) {
	members := s.Members()
	for _, m := range members {
		// Incarnation is the ID of the member's data directory, and the type "none" marks a witness.
		hasRegistry := m.Incarnation != "" && m.RegistryType != "none"
		if hasRegistry && !s.hasLapsedInRegistryOf(ref, m, members) {
			sites = append(sites, m.Site)
		}
	}
	return sites
}

// hasLapsedInRegistryOf reports whether a tag has lapsed at the member m, or at one of members that shares its
// storage.
func (s *Snapshot) hasLapsedInRegistryOf(ref Ref, m *catalogv1.Member, members []*catalogv1.Member) bool {
	for _, other := range members {
		sharesStorage := m.Shared != "" && other.Shared == m.Shared
		isSameRegistry := other.Site == m.Site || sharesStorage
		if isSameRegistry && s.Lapsed(ref, other.Site) {
			return true
		}
	}
	return false
}

// Expiry decides which records of headquarters expire. It caches its results, and is not safe for concurrent use.
type Expiry struct {
	snap *Snapshot
	// liveByRepository caches the results of liveReleases.
	liveByRepository map[string]map[string]bool
}

// Expiry returns an Expiry that decides on the basis of this snapshot.
func (s *Snapshot) Expiry() *Expiry {
	return &Expiry{snap: s, liveByRepository: map[string]map[string]bool{}}
}

// Lasts reports whether a record must not expire. That is true in any of these cases:
//   - The record is a pin.
//   - A rollout can still change the record.
//   - The record has the image of a live release.
//   - The record is the signature of a pinned image or of a live release.
func (x *Expiry) Lasts(rec *catalogv1.Record) bool {
	if x.signsNeededImage(rec) {
		return true
	}

	live := x.liveReleases(rec.GetRepository())
	isLive := func(t Target) bool { return live[t.Descriptor.GetDigest()] }
	isPin := PinnedDigest(rec.GetTag()) != ""
	return isPin || x.hasUnsettledRollout(rec) || slices.ContainsFunc(Content(rec), isLive)
}

// signsNeededImage reports whether a record is the signature of a pinned image or of a live release.
func (x *Expiry) signsNeededImage(rec *catalogv1.Record) bool {
	signed := SignedDigest(rec.GetTag())
	return signed != "" && x.needsImage(rec.Repository, signed)
}

// needsImage reports whether an image is pinned, or is a live release.
func (x *Expiry) needsImage(repo, digest string) bool {
	pin, ok := x.snap.get(PinRef(repo, digest))
	isPinned := ok && !Tombstone(pin)
	return isPinned || x.liveReleases(repo)[digest]
}

// hasUnsettledRollout reports whether a rollout is moving the tag of a record, or can still move it back.
func (x *Expiry) hasUnsettledRollout(rec *catalogv1.Record) bool {
	return slices.ContainsFunc(rec.GetReleases(), func(l *layer) bool {
		r := x.snap.rollout(l.Rollout)
		return r != nil && !r.Settled
	})
}

// liveReleases returns the digests of the images in a repository that must not expire because a group runs
// them, or may return to them. The result is cached.
func (x *Expiry) liveReleases(repo string) map[string]bool {
	if live, ok := x.liveByRepository[repo]; ok {
		return live
	}

	live := map[string]bool{}
	unsettled, settled, groups := x.classifyRecords(repo)

	// All images of a record are live while a rollout can still change it.
	for _, rec := range unsettled {
		for _, t := range Content(rec) {
			live[t.Descriptor.GetDigest()] = true
		}
	}

	// In a staged repository, each group also needs the newest image that it would have if all unsettled rollouts
	// were rolled back. That is the image of the newest settled record that the group serves.
	if x.snap.isStaged(repo) {
		slices.SortFunc(settled, CompareAge)
		for group := range groups {
			if digest := firstServedDigest(settled, group); digest != "" {
				live[digest] = true
			}
		}
	}

	// Each group needs the images of its channels, such as the tag "live", and of its last promoted version.
	if x.snap.groupLevel >= feature.LiveImages {
		promoted := onlyPromoted(settled)
		for group := range groups {
			tags := x.snap.Newest(keepAll).For(group).tagsAmong(promoted, nil /* no filter */)
			for _, t := range tags.Live() {
				live[t.Image] = true
			}
		}
	}

	x.liveByRepository[repo] = live
	return live
}

// classifyRecords reads the records of a repository, and returns:
//   - unsettled: the records that a rollout can still change;
//   - settled: the other records, if they are releases that are neither deleted nor expired;
//   - groups: the groups that a layer names, and the empty path, which stands for all groups that serve the base.
func (x *Expiry) classifyRecords(repo string) (unsettled, settled []*catalogv1.Record, groups map[string]bool) {
	groups = map[string]bool{"": true}
	for rec := range x.snap.Repository(repo) {
		for _, l := range rec.Releases {
			for _, group := range l.Groups {
				groups[group] = true
			}
		}

		switch {
		case x.hasUnsettledRollout(rec):
			unsettled = append(unsettled, rec)
		case isActiveRelease(rec):
			settled = append(settled, rec)
		}
	}
	return unsettled, settled, groups
}

// firstServedDigest returns the image of the first record that gives a group one, or "" if no record does.
func firstServedDigest(records []*catalogv1.Record, group string) string {
	for _, rec := range records {
		if digest := servedDigest(rec, group); digest != "" {
			return digest
		}
	}
	return ""
}

// Due reports whether a record should expire now: its tag has lapsed in all registries of headquarters, and
// Lasts is false for it. Members that share a storage count as one registry.
func (x *Expiry) Due(rec *catalogv1.Record) bool {
	if rec == nil || Tombstone(rec) || Optional(rec) {
		return false
	}
	lapsed := func(m *catalogv1.Member) bool { return x.snap.Lapsed(RefOf(rec), m.Site) }
	lapsedEverywhere := slices.ContainsFunc(x.snap.Members(), lapsed) && len(x.snap.SitesKeeping(RefOf(rec))) == 0
	return lapsedEverywhere && !x.Lasts(rec)
}

// MayLeave reports whether a record may become a tombstone: it has expired, and it neither has nor signs an
// image that is pinned or a live release.
func (x *Expiry) MayLeave(rec *catalogv1.Record) bool {
	if x.signsNeededImage(rec) {
		return false
	}
	isNeeded := func(t Target) bool { return x.needsImage(rec.Repository, t.Descriptor.GetDigest()) }
	return Expired(rec) && !slices.ContainsFunc(Content(rec), isNeeded)
}

// expire takes the records with the revisions in c one state further:
//
//   - Without c.Unused, they expire.
//   - With c.Unused, they have expired already and no site has their images, so they become tombstones.
//
// It skips the records that have changed, or must stay. It returns the refs that changed, or ErrUnchanged if
// there are none.
func (m *Machine) expire(c *catalogv1.Expire, actor string) ([]Ref, *Refusal) {
	if !m.isHeadquarters {
		return nil, refuse(ErrNotHeadquarters, "records expire at headquarters only")
	}
	if err := validateText(actor); err != nil {
		return nil, err
	}

	// The snapshot can share the machine's trees, since nothing changes until the commit.
	snap := &Snapshot{state: m.state}
	expiry := snap.Expiry()
	e := m.newEdit(actor)
	for _, revision := range c.GetRevisions() {
		stored := snap.At(revision) // If the record has changed, this is nil, and neither case applies.
		switch {
		case c.Unused && expiry.MayLeave(stored):
			rec := e.mutableRecord(RefOf(stored))
			rec.Deleted = true
			rec.Releases = nil
			rec.Referrers = nil
		case !c.Unused && expiry.Due(stored):
			rec := e.mutableRecord(RefOf(stored))
			setExpiry(rec, m.now())
			if rec.PushedAt == nil {
				// Keep the old time. Otherwise the time of the new revision would make the expired image the
				// newest.
				rec.PushedAt = stored.PublishedAt
			}
		}
	}

	if len(e.records) == 0 {
		return nil, refuse(ErrUnchanged, "none of the records is due")
	}
	return e.commit(Ref{} /* no ref goes first */), nil
}

// setExpiry sets the time at which a record expired. If at is nil, the record is no longer expired. It
// replaces the lifecycle with a copy, since other records may share it.
func setExpiry(rec *catalogv1.Record, at *timestamppb.Timestamp) {
	if at == nil && rec.GetLifecycle().GetExpiredAt() == nil {
		return
	}
	lifecycle := &catalogv1.Lifecycle{}
	proto.Merge(lifecycle, rec.Lifecycle)
	lifecycle.ExpiredAt = at
	rec.Lifecycle = lifecycle
}

// forgetLapses removes a ref's deletions with the field Expires from the list. It is called for each new
// revision of the record, since each site must then decide again whether the tag has lapsed.
func (m *Machine) forgetLapses(ref Ref) {
	for _, d := range slices.Collect(m.deletionsOf(ref)) {
		if d.Expires {
			m.deletions.Delete(d)
		}
	}
}
