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

type datedRevision struct {
	at       time.Time
	revision uint64
}

type refAtRevision struct {
	Ref
	revision uint64
}

type agedRelease struct {
	repository string
	Age
}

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

// addRecord reads the next record.
func (r *recentDeletions) addRecord(rec *catalogv1.Record, listed bool) {
	ref := RefOf(rec)
	age := AgeOf(rec)
	r.throughRevision = rec.Revision
	r.byTime.Set(datedRevision{rec.PublishedAt.AsTime(), rec.Revision})
	delete(r.propagated, ref)
	if Tombstone(rec) && rec.Origin != "" {
		r.propagated[ref] = rec.Revision
		r.propagatedInOrder = append(r.propagatedInOrder, refAtRevision{ref, rec.Revision})
	}
	if listed || r.propagated[ref] > 0 {
		r.noteDeleted(rec)
	}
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

// noteDeleted notes that a record is listed or propagated.
func (r *recentDeletions) noteDeleted(rec *catalogv1.Record) {
	if rec != nil && IsRelease(rec.Tag) {
		r.deleted.Set(agedRelease{rec.Repository, AgeOf(rec)})
		r.suspects[rec.Repository] = true
	}
}

// isNewest reports whether a release has no newer one that is live.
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

// manyLoseNewest reports whether manyRepositories repositories lose their newest release.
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

func (r *recentDeletions) losesNewest(s *state, repo string) bool {
	for {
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
