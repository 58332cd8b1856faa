package catalog

import (
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// A deletion that is not propagated is listed, too. When all registries of headquarters have deleted a tag, its
// record expires. When no site has the image any more, the record becomes a tombstone.

// Optional reports whether a record asks nothing of any site: it has expired, or has become a tombstone after
// that. A site keeps the tag if it has it.
func Optional(rec *catalogv1.Record) bool { return rec.GetLifecycle().GetExpiredAt().GetSeconds() != 0 }

// ExpiredBase returns the base of a record if only that has expired, or else "". A staged push or a promotion has put a
// layer on an expired record then, and its time of expiry is zero. For groups that show the base, it is still Optional.
func ExpiredBase(rec *catalogv1.Record) string {
	if rec.GetLifecycle().GetExpiredAt() == nil || Optional(rec) {
		return ""
	}
	return TagDigest(rec)
}

// expireOnlyBase is for a record that gets a new layer. If held has expired, its base stays so.
func expireOnlyBase(stored, rec *catalogv1.Record) {
	if stored.GetLifecycle().GetExpiredAt() != nil {
		setExpiry(rec, &timestamppb.Timestamp{})
	}
}

// reviveBase ends the expiry of a base that was replaced, that a layer has, or to which a rollback returns a group.
func reviveBase(stored, rec *catalogv1.Record) {
	if rec.GetLifecycle().GetExpiredAt() == nil || Optional(rec) {
		return
	}
	base := TagDigest(rec)
	hasBase := func(l *layer) bool { return l.Target.GetDigest() == base }
	lostGroup := func(l *layer) bool {
		return slices.ContainsFunc(l.Groups, func(g string) bool { return releaseOf(rec, g) == nil })
	}
	if base == "" || base != TagDigest(stored) || len(rec.Releases) == 0 || slices.ContainsFunc(rec.Releases, hasBase) ||
		slices.ContainsFunc(stored.Releases, lostGroup) {
		setExpiry(rec, nil)
	}
}

// Lapsed reports whether the registry of a site has deleted a tag that stays deleted there, although the record
// has not expired. Only headquarters knows that.
func (s *Snapshot) Lapsed(ref Ref, site string) bool {
	d := s.Deletion(ref, site)
	return d.GetExpires() && !d.GetRestore()
}

// SitesKeeping returns the members that have a registry in which a tag has not lapsed. Members that share a storage count
// as one registry.
func (s *Snapshot) SitesKeeping(ref Ref) (sites []string) {
	members := s.Members()
	for _, m := range members {
		lapsedThere := func(other *catalogv1.Member) bool {
			sameStorage := other.Site == m.Site || m.Shared != "" && other.Shared == m.Shared
			return sameStorage && s.Lapsed(ref, other.Site)
		}
		hasRegistry := m.Incarnation != "" && m.RegistryType != "none"
		if hasRegistry && !slices.ContainsFunc(members, lapsedThere) {
			sites = append(sites, m.Site)
		}
	}
	return sites
}

// Expiry decides which records of headquarters expire. It caches its results, and is not safe for concurrent use.
type Expiry struct {
	snap             *Snapshot
	liveByRepository map[string]map[string]bool // by repository, the digests of its live releases
}

// Expiry returns the rules of expiry for this state.
func (s *Snapshot) Expiry() *Expiry {
	return &Expiry{snap: s, liveByRepository: map[string]map[string]bool{}}
}

// Lasts reports whether a record must not expire: it is a pin, shows a live release, or is a signature of either.
func (x *Expiry) Lasts(rec *catalogv1.Record) bool {
	if signed := SignedDigest(rec.GetTag()); signed != "" && x.needsImage(rec.Repository, signed) {
		return true
	}
	live := x.liveReleases(rec.GetRepository())
	return PinnedDigest(rec.GetTag()) != "" || x.hasUnsettledRollout(rec) ||
		slices.ContainsFunc(Content(rec), func(t Target) bool { return live[t.Descriptor.GetDigest()] })
}

// needsImage reports whether an image is pinned, or a live release.
func (x *Expiry) needsImage(repo, digest string) bool {
	pin, ok := x.snap.get(PinRef(repo, digest))
	return ok && !Tombstone(pin) || x.liveReleases(repo)[digest]
}

// hasUnsettledRollout reports whether a rollout moves the tag of a record, or can still move it back.
func (x *Expiry) hasUnsettledRollout(rec *catalogv1.Record) bool {
	return slices.ContainsFunc(rec.GetReleases(), func(l *layer) bool {
		r := x.snap.rollout(l.Rollout)
		return r != nil && !r.Settled
	})
}

// liveReleases returns the images of rollouts that have not settled, and the live ones of the others. For a staged
// repository it adds the newest other image of each group, which is the newest of all after a rollback.
func (x *Expiry) liveReleases(repo string) map[string]bool {
	if live, ok := x.liveByRepository[repo]; ok {
		return live
	}
	live := map[string]bool{}
	groups := map[string]bool{"": true} // "" stands for the groups that show the base
	var settled []*catalogv1.Record
	for rec := range x.snap.Repository(repo) {
		for _, l := range rec.Releases {
			for _, g := range l.Groups {
				groups[g] = true
			}
		}
		if x.hasUnsettledRollout(rec) {
			for _, t := range Content(rec) {
				live[t.Descriptor.GetDigest()] = true
			}
		} else if IsRelease(rec.Tag) && !Tombstone(rec) && !Optional(rec) {
			settled = append(settled, rec)
		}
	}
	if x.snap.staged(repo) {
		slices.SortFunc(settled, CompareAge)
		for g := range groups {
			if i := slices.IndexFunc(settled, func(rec *catalogv1.Record) bool { return servedDigest(rec, g) != "" }); i >= 0 {
				live[servedDigest(settled[i], g)] = true
			}
		}
	}
	if x.snap.groupLevel >= feature.LiveImages {
		promoted := onlyPromoted(settled)
		for g := range groups {
			for _, t := range x.snap.Newest(0).For(g).tagsAmong(promoted, nil).Live() {
				live[t.Image] = true
			}
		}
	}
	x.liveByRepository[repo] = live
	return live
}

// Due reports whether a record expires now. Members that share a storage count as one registry.
func (x *Expiry) Due(rec *catalogv1.Record) bool {
	if rec == nil || Tombstone(rec) || Optional(rec) {
		return false
	}
	lapsed := func(m *catalogv1.Member) bool { return x.snap.Lapsed(RefOf(rec), m.Site) }
	return slices.ContainsFunc(x.snap.Members(), lapsed) && len(x.snap.SitesKeeping(RefOf(rec))) == 0 && !x.Lasts(rec)
}

// MayLeave reports whether a record has expired, and neither a pin nor a live release has or needs its image.
func (x *Expiry) MayLeave(rec *catalogv1.Record) bool {
	if signed := SignedDigest(rec.GetTag()); signed != "" && x.needsImage(rec.Repository, signed) {
		return false
	}
	return Expired(rec) &&
		!slices.ContainsFunc(Content(rec), func(t Target) bool { return x.needsImage(rec.Repository, t.Descriptor.GetDigest()) })
}

// expire lets records expire, or leave the catalog.
func (m *Machine) expire(c *catalogv1.Expire, actor string) ([]Ref, *Refusal) {
	if !m.isHeadquarters {
		return nil, refuse(ErrNotHeadquarters, "records expire at headquarters only")
	}
	if err := validateText(actor); err != nil {
		return nil, err
	}
	snap := &Snapshot{state: m.state} // nothing changes until the commit
	expiry := snap.Expiry()
	e := m.edit(actor)
	for _, revision := range c.GetRevisions() {
		switch stored := snap.At(revision); {
		case c.Unused && expiry.MayLeave(stored):
			rec := e.record(RefOf(stored))
			rec.Deleted = true
			rec.Releases = nil
			rec.Referrers = nil
		case !c.Unused && expiry.Due(stored):
			rec := e.record(RefOf(stored))
			setExpiry(rec, m.now())
			if rec.PushedAt == nil {
				rec.PushedAt = stored.PublishedAt // else the new revision would make it the newest image
			}
		}
	}
	if len(e.records) == 0 {
		return nil, refuse(ErrUnchanged, "none of the records is due")
	}
	return e.commit(Ref{}), nil
}

// setExpiry sets when a record expired; nil: it has not.
func setExpiry(rec *catalogv1.Record, at *timestamppb.Timestamp) {
	if at == nil && rec.GetLifecycle().GetExpiredAt() == nil {
		return
	}
	l := &catalogv1.Lifecycle{}
	proto.Merge(l, rec.Lifecycle)
	l.ExpiredAt, rec.Lifecycle = at, l
}

// forgetLapses removes the deletions of a ref from the list that are not propagated. Each site decides again for a
// new revision.
func (m *Machine) forgetLapses(ref Ref) {
	for _, d := range slices.Collect(m.deletionsOf(ref)) {
		if d.Expires {
			m.deletions.Delete(d)
		}
	}
}
