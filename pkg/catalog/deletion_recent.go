package catalog

import (
	"cmp"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/sorted"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// recentDeletions is a cache for the limits of deletions. It is not replicated: a new one gives the same answers. It
// reads each new record once, and checks its entries only when it uses them.
//
// The window has the records after the last one that was published before since. So a record of a leader whose clock
// was ahead is not newer than those after it.
type recentDeletions struct {
	since                          time.Time
	afterRevision, throughRevision uint64                    // the window is the revisions after before, up to through
	byTime                         sorted.Set[datedRevision] // its records

	// The tombstones in the window that come from deletions observed at a registry. Those that a person requested have
	// no origin.
	propagated        map[Ref]uint64
	propagatedInOrder []refAtRevision

	deleted  sorted.Set[agedRelease] // the propagated and the listed releases, by repository and newest first
	newest   map[string]*Age         // the newest live release of some repositories; nil: there is none
	suspects map[string]bool         // repositories whose newest release may be deleted

	inUse map[string]releasesInUse // of some repositories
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
	if c := strings.Compare(a.repository, b.repository); c != 0 || a.Tag == "" || b.Tag == "" {
		return c < 0 || c == 0 && b.Tag != "" // an empty tag searches for the first of a repository
	}
	return cmp.Or(a.Compare(b.Age), cmp.Compare(b.Revision, a.Revision)) < 0
}

// recentDeletions returns the cache, brought up to date.
func (m *Machine) recentDeletions() *recentDeletions {
	since := m.time().Add(-deletionWindow)
	cache := m.recent
	snap := &Snapshot{state: m.state}
	if cache == nil || since.Before(cache.since) || cache.afterRevision > 0 && snap.At(cache.afterRevision) == nil {
		cache = m.newRecentDeletions(since)
	}
	for rec := range snap.Since(cache.throughRevision) {
		cache.addRecord(rec, m.deletions.hasVanished(RefOf(rec)))
	}
	for s, ok := cache.byTime.Min(); ok && s.at.Before(since); s, ok = cache.byTime.Min() {
		cache.byTime.Delete(s)
		if s.revision > cache.afterRevision && snap.At(s.revision) != nil {
			cache.afterRevision = s.revision
		}
	}
	for ; len(cache.propagatedInOrder) > 0 && cache.propagatedInOrder[0].revision <= cache.afterRevision; cache.propagatedInOrder = cache.propagatedInOrder[1:] {
		if old := cache.propagatedInOrder[0]; cache.propagated[old.Ref] == old.revision {
			delete(cache.propagated, old.Ref)
		}
	}
	cache.since, m.recent = since, cache
	return cache
}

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
	age := AgeOf(rec)
	r.throughRevision = rec.Revision
	r.byTime.Set(datedRevision{rec.PublishedAt.AsTime(), rec.Revision})

	// A tombstone has an origin only if a registry deleted the tag, and not a person.
	delete(r.propagated, ref)
	if Tombstone(rec) && rec.Origin != "" {
		r.propagated[ref] = rec.Revision
		r.propagatedInOrder = append(r.propagatedInOrder, refAtRevision{ref, rec.Revision})
	}
	if listed || r.propagated[ref] > 0 {
		r.noteDeleted(rec)
	}

	// Update or drop the cached facts about the repository.
	if r.inUse[ref.Repository].isOutdatedBy(rec) {
		delete(r.inUse, ref.Repository)
	}
	switch newest, known := r.newest[ref.Repository]; {
	case newest != nil && newest.Tag == ref.Tag:
		delete(r.newest, ref.Repository)
		r.suspects[ref.Repository] = true
	case known && isLiveRelease(rec) && (newest == nil || age.Compare(*newest) < 0):
		r.newest[ref.Repository] = &age
	}
}

func isLiveRelease(rec *catalogv1.Record) bool {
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

// isNewest reports whether the repository of candidate has no live release that is newer.
func (r *recentDeletions) isNewest(s *state, candidate agedRelease) bool {
	newest, known := r.newest[candidate.repository]
	if !known {
		for rec := range s.records.decodeAll(s.records.inRepository(candidate.repository)) {
			if age := AgeOf(rec); isLiveRelease(rec) && (newest == nil || age.Compare(*newest) < 0) {
				newest = &age
			}
		}
		r.newest[candidate.repository] = newest
	}
	return newest == nil || newest.Compare(candidate.Age) >= 0
}

// manyLoseNewest reports whether at least manyRepositories repositories lose their newest release.
func (r *recentDeletions) manyLoseNewest(s *state) bool {
	n := 0
	for repo := range r.suspects {
		if !r.losesNewest(s, repo) {
			delete(r.suspects, repo)
		} else if n++; n == manyRepositories {
			return true
		}
	}
	return false
}

// losesNewest reports whether the deletion of the newest release of a repository is listed, or was propagated
// within the window. It drops the entries of r.deleted that it finds out of date.
func (r *recentDeletions) losesNewest(s *state, repo string) bool {
	for {
		// Find the newest of the deleted releases.
		var first agedRelease
		r.deleted.Ascend(agedRelease{repository: repo}, func(x agedRelease) bool {
			first = x
			return false
		})
		if first.repository != repo {
			return false
		}

		ref := Ref{repo, first.Tag}
		if rec, _ := s.get(ref); rec.GetRevision() == first.Revision && (r.propagated[ref] > 0 || s.deletions.hasVanished(ref)) {
			return r.isNewest(s, first)
		}
		r.deleted.Delete(first)
	}
}
