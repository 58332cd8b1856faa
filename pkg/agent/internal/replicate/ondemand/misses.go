package ondemand

import (
	"slices"
	"sync"
	"time"

	"github.com/fanout-io/fanout/internal/lru"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// A miss is a pull that the site could not serve. The site reports the names that clients miss repeatedly, so
// that an operator sees which images the group needs but does not get. A name is a repository with a tag or a
// digest. (The result "miss" of the metrics is something else: a blob that was served, but had to be fetched
// first.)

const (
	// minMissesToReport is how often a name must be missed before it is reported. A single pull can miss
	// twice.
	minMissesToReport = 5
	// missTTL is how long a miss counts. It is longer than the five minutes after which the kubelet tries
	// again at the latest.
	missTTL = 15 * time.Minute
	// maxReported limits the number of names in a report. A new name never displaces a reported one, so
	// clients can't make the report change often. Repositories without a record in this site's catalog get at
	// most half of the places, because most such names are mistyped.
	maxReported = 20
)

// missTracker counts the misses of each name.
type missTracker struct {
	mu       sync.Mutex
	counts   lru.Cache[imageName, missCount]
	reported map[imageName]time.Time // the names in the report, with the time of their last miss
}

// missCount is how often a name was missed, and when that last happened.
type missCount struct {
	times int
	last  time.Time
}

// countMiss records that a client did not get an image, and adds its name to the report if that has happened
// often enough.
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
	count.times++
	count.last = time.Now()
	tracker.counts.Add(name, count)

	if _, isReported := tracker.reported[name]; isReported {
		tracker.reported[name] = count.last
		return
	}
	if count.times >= minMissesToReport && len(tracker.reported) < s.reportLimitFor(name.repo) {
		tracker.reported[name] = count.last
		s.Report.Set() // The report has a new name, so it must be sent again.
	}
}

// reportLimitFor returns the size at which the report is full for new names from a repository. It is lower for
// an unknown repository, since that name is probably mistyped.
func (s *Site) reportLimitFor(repo string) int {
	for range s.Node.Catalog().Refs(repo) {
		return maxReported // The catalog has at least one record of the repository.
	}
	return maxReported / 2
}

// mayBeLeftOut reports whether a name may belong to a published image that is not delivered to this group,
// because its subscription leaves the image out. Only the misses of such names are counted.
func (s *Site) mayBeLeftOut(name imageName) bool {
	// The demand is the set of repositories that the group requests from its parent. It is nil while it is not
	// known.
	snap := s.Node.Catalog()
	switch {
	case s.Config.Headquarters(), snap.Demand() == nil:
		return false
	case !catalog.MatchScope(snap.Demand(), name.repo):
		// The group does not request the repository, so all its images are left out.
		return true
	case catalog.ValidDigest(name.reference):
		// The group keeps the images that its subscription selects. Any other digest may be left out.
		return !s.isKept(name.repo, name.reference)
	}

	ref := name.ref()
	if record, listed := snap.Get(ref); listed {
		// A tombstone is the record of a deleted tag, which no group gets.
		return !catalog.Tombstone(record) && !s.Desired.KeepsIn(snap, ref)
	}
	// The catalog has no record of the tag. A complete catalog proves that the tag does not exist. A partial
	// catalog also lacks the tags that the group does not keep, so there the tag may be left out.
	return snap.Partial() != nil
}

// forget removes names from the counts and the report, after a client has got their image.
func (m *missTracker) forget(names ...imageName) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, n := range names {
		m.counts.Remove(n)
		delete(m.reported, n)
	}
}

// Misses returns the sorted names that clients have repeatedly failed to pull. It also drops the names whose
// misses are too old, or that the group no longer leaves out.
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
