package catalog

import (
	"cmp"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/sorted"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// recentDeletions is a cache from which the machine checks whether too many tags were deleted in the
// registries of headquarters. A deletion is first "listed", and later "propagated", which turns its record
// into a tombstone. The "window" is the last hour. A "release" is any tag except those of signatures and pins.
//
// The listed deletions and those that were propagated within the window count against two limits (see
// deletion.go):
//
//   - the number of deletions, for which the cache has the field propagated;
//   - the number of repositories that lose their newest release, which manyLoseNewest checks.
//
// The cache is not replicated, since a new cache gives the same answers. It reads each new record once.
// Entries may become out of date, and are checked only when they are used.
//
// The cache converts the window to a range of revisions. It finds the last record that was published before the
// window's start, and the window contains all later revisions. So a record whose time is too late, because the
// leader's clock was ahead, leaves the window together with the records after it.
type recentDeletions struct {
	// since is the time at which the window starts.
	since time.Time
	// The window has the revisions r with afterRevision < r <= throughRevision.
	afterRevision, throughRevision uint64
	// byTime contains the revisions in the window, sorted by the time of their publication.
	byTime sorted.Set[datedRevision]

	// propagated maps a ref to the revision of its tombstone, for the tombstones in the window that come from
	// deletions at a registry. Deletions that a person requested do not count.
	propagated map[Ref]uint64
	// propagatedInOrder lists the tombstones of propagated deletions by revision, so that they can be dropped
	// when they leave the window.
	propagatedInOrder []refAtRevision

	// deleted contains the releases whose deletions are listed or propagated, by repository and newest first.
	deleted sorted.Set[agedRelease]
	// newest caches the age of each repository's newest release that is neither deleted nor expired. A nil
	// value means that there is none.
	newest map[string]*Age
	// suspects contains the repositories that may have lost their newest release. manyLoseNewest checks them.
	suspects map[string]bool

	// inUse caches the releases that are in use, by repository.
	inUse map[string]releasesInUse
}

// datedRevision is a revision with the time at which it was published.
type datedRevision struct {
	at       time.Time
	revision uint64
}

// refAtRevision identifies one version of the record of a ref.
type refAtRevision struct {
	Ref
	revision uint64
}

// agedRelease identifies a release, and has its place in the order of its repository.
type agedRelease struct {
	repository string
	Age
}

// lessRelease orders releases by repository, and then newest first. A release with an empty tag is a search
// key, which sorts before all releases of its repository.
func lessRelease(a, b agedRelease) bool {
	if c := strings.Compare(a.repository, b.repository); c != 0 {
		return c < 0
	}
	if a.Tag == "" || b.Tag == "" {
		return b.Tag != ""
	}
	return cmp.Or(a.Compare(b.Age), cmp.Compare(b.Revision, a.Revision)) < 0
}

// recentDeletions updates the cache in m.recent, or builds a new one, and returns it.
func (m *Machine) recentDeletions() *recentDeletions {
	since := m.time().Add(-deletionWindow)
	cache := m.recent
	snap := &Snapshot{state: m.state}

	if cache == nil || cache.mustMoveBack(since, snap) {
		cache = m.newRecentDeletions(since)
	}

	for rec := range snap.Since(cache.throughRevision) {
		cache.addRecord(rec, m.deletions.hasVanished(RefOf(rec)))
	}
	cache.moveStart(since, snap)
	m.recent = cache
	return cache
}

// mustMoveBack reports whether a window that starts at since may begin before the cached one. That needs a new
// cache, because a cache can only move its window forward.
func (r *recentDeletions) mustMoveBack(since time.Time, snap *Snapshot) bool {
	if since.Before(r.since) {
		return true // The time has gone back.
	}
	// The window also grows if the last record before it has been replaced.
	hasRecordBefore := r.afterRevision > 0
	return hasRecordBefore && isReplacedRevision(snap, r.afterRevision)
}

// moveStart moves the start of the window forward to since, and drops the entries that leave the window.
func (r *recentDeletions) moveStart(since time.Time, snap *Snapshot) {
	r.dropRevisionsBefore(since, snap)
	r.dropPropagatedBeforeWindow()
	r.since = since
}

// dropRevisionsBefore removes the revisions that were published before since from byTime, and advances
// afterRevision to the highest of them.
func (r *recentDeletions) dropRevisionsBefore(since time.Time, snap *Snapshot) {
	for {
		oldest, ok := r.byTime.Min()
		if !ok || !oldest.at.Before(since) {
			return
		}
		r.byTime.Delete(oldest)

		// A record that has been replaced does not count, since a new cache would not find it.
		if oldest.revision > r.afterRevision && !isReplacedRevision(snap, oldest.revision) {
			r.afterRevision = oldest.revision
		}
	}
}

// dropPropagatedBeforeWindow forgets the propagated deletions whose tombstones have left the window.
func (r *recentDeletions) dropPropagatedBeforeWindow() {
	for len(r.propagatedInOrder) > 0 && r.propagatedInOrder[0].revision <= r.afterRevision {
		oldest := r.propagatedInOrder[0]
		r.propagatedInOrder = r.propagatedInOrder[1:]

		// The ref may have been deleted again, and its later tombstone must stay.
		if r.propagated[oldest.Ref] == oldest.revision {
			delete(r.propagated, oldest.Ref)
		}
	}
}

// isReplacedRevision reports whether the catalog no longer has the record with a revision.
func isReplacedRevision(snap *Snapshot, revision uint64) bool { return snap.At(revision) == nil }

// newRecentDeletions returns a cache for the window that starts at since. It contains the listed deletions,
// but the caller must still add the records in the window.
func (m *Machine) newRecentDeletions(since time.Time) *recentDeletions {
	cache := &recentDeletions{
		byTime: sorted.New(func(a, b datedRevision) bool {
			return cmp.Or(a.at.Compare(b.at), cmp.Compare(a.revision, b.revision)) < 0
		}),
		propagated: map[Ref]uint64{},
		deleted:    sorted.New(lessRelease),
		newest:     map[string]*Age{},
		suspects:   map[string]bool{},
		inUse:      map[string]releasesInUse{},
	}

	// Find the last record that was published before the window.
	for rec := range m.records.decodeAll(m.records.byRevision.Reverse) {
		if rec.PublishedAt.AsTime().Before(since) {
			cache.afterRevision = rec.Revision
			cache.throughRevision = rec.Revision
			break
		}
	}

	m.deletions.Scan(func(d *catalogv1.Deletion) bool {
		if !d.Expires {
			rec, _ := m.get(Ref{d.Repository, d.Tag})
			cache.noteDeleted(rec)
		}
		return true
	})
	return cache
}

// addRecord adds the record with the next revision to the window. listed is true if a deletion of its ref is
// listed, and is to be propagated.
func (r *recentDeletions) addRecord(rec *catalogv1.Record, listed bool) {
	ref := RefOf(rec)
	r.throughRevision = rec.Revision
	r.byTime.Set(datedRevision{rec.PublishedAt.AsTime(), rec.Revision})

	// The new record replaces any earlier tombstone of the ref. It counts as a propagated deletion if it is a
	// tombstone with an origin: a tombstone has none if a person requested the deletion.
	delete(r.propagated, ref)
	if isFromRegistry := rec.Origin != ""; isFromRegistry && Tombstone(rec) {
		r.propagated[ref] = rec.Revision
		r.propagatedInOrder = append(r.propagatedInOrder, refAtRevision{ref, rec.Revision})
	}
	if listed || r.wasPropagated(ref) {
		r.noteDeleted(rec)
	}

	if r.inUse[ref.Repository].isOutdatedBy(rec) {
		delete(r.inUse, ref.Repository)
	}
	r.updateNewest(rec)
}

// wasPropagated reports whether the deletion of a ref was propagated within the window.
func (r *recentDeletions) wasPropagated(ref Ref) bool { return r.propagated[ref] > 0 }

// updateNewest updates or drops the cached newest release of a repository, after it has got the record rec.
func (r *recentDeletions) updateNewest(rec *catalogv1.Record) {
	repo := rec.Repository
	newest, isCached := r.newest[repo]
	if !isCached {
		return
	}

	if newest != nil && newest.Tag == rec.Tag {
		// The record of the newest release itself has changed, so that release must be looked up again.
		delete(r.newest, repo)
		r.suspects[repo] = true
		return
	}
	if age := AgeOf(rec); isActiveRelease(rec) && isNewer(age, newest) {
		r.newest[repo] = &age
	}
}

// isNewer reports whether age is newer than other. It is true if other is nil.
func isNewer(age Age, other *Age) bool { return other == nil || age.Compare(*other) < 0 }

// isActiveRelease reports whether a record is a release that is neither deleted nor expired.
func isActiveRelease(rec *catalogv1.Record) bool {
	return IsRelease(rec.Tag) && !Tombstone(rec) && !Optional(rec)
}

// noteDeleted notes that the deletion of a record is listed or propagated. It ignores nil, and records that
// are not releases.
func (r *recentDeletions) noteDeleted(rec *catalogv1.Record) {
	if rec != nil && IsRelease(rec.Tag) {
		r.deleted.Set(agedRelease{rec.Repository, AgeOf(rec)})
		r.suspects[rec.Repository] = true
	}
}

// isNewest reports whether candidate is at least as new as every active release of its repository: see
// isActiveRelease. It fills the cache r.newest.
func (r *recentDeletions) isNewest(s *state, candidate agedRelease) bool {
	newest, known := r.newest[candidate.repository]
	if !known {
		for rec := range s.records.decodeAll(s.records.inRepository(candidate.repository)) {
			age := AgeOf(rec)
			if isActiveRelease(rec) && isNewer(age, newest) {
				newest = &age
			}
		}
		r.newest[candidate.repository] = newest
	}
	return newest == nil || newest.Compare(candidate.Age) >= 0
}

// manyLoseNewest reports whether at least manyRepositories repositories lose their newest release. It also drops
// the suspects that it finds not to lose theirs.
func (r *recentDeletions) manyLoseNewest(s *state) bool {
	n := 0
	for repo := range r.suspects {
		if !r.losesNewest(s, repo) {
			delete(r.suspects, repo)
			continue
		}
		n++
		if n == manyRepositories {
			return true
		}
	}
	return false
}

// losesNewest reports whether the deletion of the newest release of a repository is listed, or was propagated
// within the window. It drops the entries of r.deleted that it finds out of date.
func (r *recentDeletions) losesNewest(s *state, repo string) bool {
	for {
		newestDeleted, found := r.newestDeletedIn(repo)
		if !found {
			return false
		}

		ref := Ref{repo, newestDeleted.Tag}
		rec, _ := s.get(ref)
		isSameRecord := rec.GetRevision() == newestDeleted.Revision
		isStillDeleted := r.wasPropagated(ref) || s.deletions.hasVanished(ref)
		if isSameRecord && isStillDeleted {
			return r.isNewest(s, newestDeleted)
		}
		r.deleted.Delete(newestDeleted)
	}
}

// newestDeletedIn returns the newest release of a repository in r.deleted. The entry may be out of date.
func (r *recentDeletions) newestDeletedIn(repo string) (first agedRelease, found bool) {
	r.deleted.Ascend(agedRelease{repository: repo}, func(x agedRelease) bool {
		first = x
		return false
	})
	// If repo has no entry, the search has ended in another repository.
	return first, first.repository == repo
}
