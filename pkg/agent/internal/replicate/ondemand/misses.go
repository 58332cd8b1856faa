package ondemand

import (
	"slices"
	"sync"
	"time"

	"github.com/fanout-io/fanout/internal/lru"
	"github.com/fanout-io/fanout/pkg/catalog"
)

const (
	// repeated is the number of misses from which a name is reported. One pull can miss twice.
	repeated = 5
	// missesLast is how long a miss counts. The kubelet tries again after at most five minutes.
	missesLast = 15 * time.Minute
	// maxReported bounds the names in a report. Each keeps its place, so clients can't make the report change often.
	// Repositories without a record here get at most half of the places, since most such names are mistyped.
	maxReported = 20
)

type misses struct {
	mu       sync.Mutex
	counts   lru.Cache[name, count]
	reported map[name]time.Time // with the last miss
}

type count struct {
	times int
	last  time.Time
}

// countMiss notes that a client did not get an image.
func (s *Site) countMiss(n name) {
	if !s.mayBeLeftOut(n) {
		return
	}
	m := &s.misses
	m.mu.Lock()
	defer m.mu.Unlock()
	c, _ := m.counts.Get(n)
	if time.Since(c.last) > missesLast {
		c.times = 0
	}
	c = count{times: c.times + 1, last: time.Now()}
	m.counts.Add(n, c)

	_, isReported := m.reported[n]
	isDue := c.times >= repeated && len(m.reported) < s.placesFor(n.repo)
	if isReported || isDue {
		m.reported[n] = c.last
	}
	if isDue && !isReported {
		s.Report.Set()
	}
}

// placesFor returns how full a report may become with a name in a repository.
func (s *Site) placesFor(repo string) int {
	for range s.Node.Catalog().Refs(repo) {
		return maxReported
	}
	return maxReported / 2
}

// mayBeLeftOut reports whether a name may be that of a published image which this group does not get by itself.
func (s *Site) mayBeLeftOut(n name) bool {
	snap := s.Node.Catalog()
	switch {
	case s.Config.Headquarters(), snap.Demand() == nil:
		return false
	case !catalog.MatchScope(snap.Demand(), n.repo):
		return true
	case catalog.ValidDigest(n.reference):
		return !s.isKept(n.repo, n.reference)
	}
	ref := catalog.Ref{Repository: n.repo, Tag: n.reference}
	if record, listed := snap.Get(ref); listed {
		return !catalog.Tombstone(record) && !s.Desired.KeepsIn(snap, ref)
	}
	return snap.Partial() != nil
}

// forget notes that a client has got an image.
func (m *misses) forget(names ...name) {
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
		if time.Since(last) > missesLast || !s.mayBeLeftOut(n) {
			delete(s.misses.reported, n)
			s.misses.counts.Remove(n)
		} else {
			names = append(names, n.String())
		}
	}
	slices.Sort(names)
	return names
}
