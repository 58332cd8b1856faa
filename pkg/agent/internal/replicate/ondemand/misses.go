package ondemand

import (
	"slices"
	"sync"
	"time"

	"github.com/fanout-io/fanout/internal/lru"
	"github.com/fanout-io/fanout/pkg/catalog"
)

const (
	// minMissesToReport is the number of misses from which a name is reported. One pull can miss twice.
	minMissesToReport = 5
	// missTTL is how long a miss counts. The kubelet tries again after at most five minutes.
	missTTL = 15 * time.Minute
	// maxReported bounds the names in a report. Each keeps its place, so clients can't make the report change often.
	// Repositories without a record here get at most half of the places, since most such names are mistyped.
	maxReported = 20
)

type missTracker struct {
	mu       sync.Mutex
	counts   lru.Cache[imageName, missCount]
	reported map[imageName]time.Time // with the last miss
}

type missCount struct {
	times int
	last  time.Time
}

// countMiss notes that a client did not get an image.
func (s *Site) countMiss(name imageName) {
	if !s.mayBeLeftOut(name) {
		return
	}
	tracker := &s.misses
	tracker.mu.Lock()
	defer tracker.mu.Unlock()
	count, _ := tracker.counts.Get(name)
	if time.Since(count.last) > missTTL {
		count.times = 0
	}
	count = missCount{times: count.times + 1, last: time.Now()}
	tracker.counts.Add(name, count)

	_, isReported := tracker.reported[name]
	isDue := count.times >= minMissesToReport && len(tracker.reported) < s.reportLimitFor(name.repo)
	if isReported || isDue {
		tracker.reported[name] = count.last
	}
	if isDue && !isReported {
		s.Report.Set()
	}
}

// reportLimitFor returns how full a report may become with a name in a repository.
func (s *Site) reportLimitFor(repo string) int {
	for range s.Node.Catalog().Refs(repo) {
		return maxReported
	}
	return maxReported / 2
}

// mayBeLeftOut reports whether a name may be that of a published image which this group does not get by itself.
func (s *Site) mayBeLeftOut(name imageName) bool {
	snap := s.Node.Catalog()
	switch {
	case s.Config.Headquarters(), snap.Demand() == nil:
		return false
	case !catalog.MatchScope(snap.Demand(), name.repo):
		return true
	case catalog.ValidDigest(name.reference):
		return !s.isKept(name.repo, name.reference)
	}
	ref := catalog.Ref{Repository: name.repo, Tag: name.reference}
	if record, listed := snap.Get(ref); listed {
		return !catalog.Tombstone(record) && !s.Desired.KeepsIn(snap, ref)
	}
	return snap.Partial() != nil
}

// forget notes that a client has got an image.
func (m *missTracker) forget(names ...imageName) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, n := range names {
		m.counts.Remove(n)
		delete(m.reported, n)
	}
}

// Misses returns the sorted names that clients have repeatedly failed to pull.
func (s *Site) Misses() (names []string) {
	s.misses.mu.Lock()
	defer s.misses.mu.Unlock()
	for n, last := range s.misses.reported {
		if time.Since(last) > missTTL || !s.mayBeLeftOut(n) {
			delete(s.misses.reported, n)
			s.misses.counts.Remove(n)
		} else {
			names = append(names, n.String())
		}
	}
	slices.Sort(names)
	return names
}
