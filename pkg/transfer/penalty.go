package transfer

import (
	"slices"
	"sync"
	"time"
)

// A source that has sent corrupt content for a digest gets a penalty: it is not asked for that digest again for some
// time. The time doubles with each repetition.
const (
	// penaltyFirst is the length of the first penalty.
	penaltyFirst = 10 * time.Second
	// penaltySelfReported replaces penaltyFirst if the source itself reported the corruption. It is short, because such a
	// source is already replacing the content.
	penaltySelfReported = 2 * time.Second
	// penaltyMax is the length of the longest penalty.
	penaltyMax = 10 * time.Minute
	// maxPenaltyDoublings keeps the doubling from overflowing.
	maxPenaltyDoublings = 10

	// penaltyForget is the time after which a penalty no longer affects the order of the sources.
	penaltyForget = time.Hour
	// maxPenalties bounds the number of recorded penalties.
	maxPenalties = 1024
)

// claim is a digest with the size that a manifest states for it. If that size is wrong, the content of every
// source looks corrupt. So penalties are recorded by claim and not by digest, and don't affect a request with
// the correct size.
type claim struct {
	digest string
	size   int64
}

// penalties records which source sent corrupt content for which claim.
type penalties struct {
	mu    sync.Mutex
	byKey map[penaltyKey]*penalty
}

// penaltyKey identifies a source, by its site and address, and a claim.
type penaltyKey struct {
	site, addr string
	claim      claim
}

// penalty records how often a source has sent corrupt content for one claim.
type penalty struct {
	strikes    int       // how often that has happened
	lastStrike time.Time // when it last happened
	until      time.Time // when the source may be asked again
}

// penalize records that a source has sent corrupt content for a blob. firstLength is the length of the penalty
// before it is doubled for earlier strikes.
func (ps *penalties) penalize(s Source, blob claim, firstLength time.Duration) {
	ps.mu.Lock()
	defer ps.mu.Unlock()

	now := time.Now()
	if ps.byKey == nil {
		ps.byKey = make(map[penaltyKey]*penalty)
	}
	k := penaltyKey{s.Site, s.Addr, blob}
	p := ps.byKey[k]
	if p == nil {
		ps.makeSpace(now)
		p = new(penalty)
		ps.byKey[k] = p
	}

	d := min(firstLength<<min(p.strikes, maxPenaltyDoublings), penaltyMax)
	p.strikes++
	p.lastStrike = now
	p.until = now.Add(d)
}

// makeSpace makes room for one more penalty if the map is full. It removes the penalties that are older than
// penaltyForget or, if there are none, the oldest penalty. The caller holds ps.mu.
func (ps *penalties) makeSpace(now time.Time) {
	if len(ps.byKey) < maxPenalties {
		return
	}

	var oldest penaltyKey
	var oldestAt time.Time
	for k, p := range ps.byKey {
		if now.Sub(p.lastStrike) > penaltyForget {
			delete(ps.byKey, k)
		} else if oldestAt.IsZero() || p.lastStrike.Before(oldestAt) {
			oldest = k
			oldestAt = p.lastStrike
		}
	}

	if len(ps.byKey) >= maxPenalties {
		delete(ps.byKey, oldest)
	}
}

// reorder returns the sources ordered by how often they have sent corrupt content for the blob. The sources
// that never did come first. A bad source stays at the end until penaltyForget has passed, even if its penalty
// is over. Otherwise all sites that forward the blob to each other would return to it at the same time.
func (ps *penalties) reorder(sources []Source, blob claim) []Source {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if len(ps.byKey) == 0 {
		return sources
	}

	strikes := func(s Source) int {
		if p := ps.byKey[penaltyKey{s.Site, s.Addr, blob}]; p != nil && time.Since(p.lastStrike) < penaltyForget {
			return p.strikes
		}
		return 0
	}

	sources = slices.Clone(sources)
	slices.SortStableFunc(sources, func(x, y Source) int { return strikes(x) - strikes(y) })
	return sources
}

// isSuspect reports whether a source has sent corrupt content for a claim, and nothing correct since.
func (ps *penalties) isSuspect(s Source, blob claim) bool {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	return ps.byKey[penaltyKey{s.Site, s.Addr, blob}] != nil
}

// blockedUntil returns when a source may be asked for a claim again, or the zero time if it may be asked now.
func (ps *penalties) blockedUntil(s Source, blob claim) time.Time {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	k := penaltyKey{s.Site, s.Addr, blob}
	p := ps.byKey[k]
	if p == nil || !p.until.After(time.Now()) {
		return time.Time{}
	}
	return p.until
}

// clear removes a source's penalty for a claim, after it sent the complete, correct content.
func (ps *penalties) clear(s Source, blob claim) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	delete(ps.byKey, penaltyKey{s.Site, s.Addr, blob})
}
