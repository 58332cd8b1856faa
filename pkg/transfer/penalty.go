package transfer

import (
	"slices"
	"sync"
	"time"
)

// How long a source is not asked again for a digest for which it sent corrupt content. The time doubles with
// each repetition. A source that reported the corruption itself is already replacing the content, so its
// first penalty is short.
const (
	penaltyOwnWord = 2 * time.Second
	penaltyFirst   = 10 * time.Second
	penaltyMax     = 10 * time.Minute
	penaltyForget  = time.Hour // a penalty this old is forgotten
	penaltySize    = 1024
)

// claim is a digest with the size that a manifest states for it. If that size is wrong, the content of every
// source looks corrupt. This must not count against a source when a correct manifest names the same digest.
type claim struct {
	digest string
	size   int64
}

// penalties records which source sent corrupt content for which claim.
type penalties struct {
	mu sync.Mutex
	m  map[penaltyKey]*penalty
}

type penaltyKey struct {
	site, addr string
	of         claim
}

type penalty struct {
	strikes int
	last    time.Time
	until   time.Time
}

// mark penalizes a source. The first penalty lasts as long as base.
func (b *penalties) mark(s Source, of claim, base time.Duration) {
	b.mu.Lock()
	defer b.mu.Unlock()
	now := time.Now()
	if b.m == nil {
		b.m = make(map[penaltyKey]*penalty)
	}
	k := penaltyKey{s.Site, s.Addr, of}
	p := b.m[k]
	if p == nil {
		b.makeSpace(now)
		p = new(penalty)
		b.m[k] = p
	}
	d := min(base<<min(p.strikes, 10), penaltyMax)
	p.strikes++
	p.last = now
	p.until = now.Add(d)
}

// makeSpace removes forgotten penalties and, if none is forgotten, the oldest one.
func (b *penalties) makeSpace(now time.Time) {
	if len(b.m) < penaltySize {
		return
	}
	var oldest penaltyKey
	var at time.Time
	for k, p := range b.m {
		if now.Sub(p.last) > penaltyForget {
			delete(b.m, k)
		} else if at.IsZero() || p.last.Before(at) {
			oldest = k
			at = p.last
		}
	}
	if len(b.m) >= penaltySize {
		delete(b.m, oldest)
	}
}

// reorder returns the sources without a penalty first. Sources whose penalty is over also come last:
// otherwise all sites of a chain would return to the bad source at the same moment.
func (b *penalties) reorder(sources []Source, of claim) []Source {
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.m) == 0 {
		return sources
	}
	strikes := func(s Source) int {
		if p := b.m[penaltyKey{s.Site, s.Addr, of}]; p != nil && time.Since(p.last) < penaltyForget {
			return p.strikes
		}
		return 0
	}
	sources = slices.Clone(sources)
	slices.SortStableFunc(sources, func(x, y Source) int { return strikes(x) - strikes(y) })
	return sources
}

// suspect reports whether a source has sent corrupt content for a claim, and nothing correct since.
func (b *penalties) suspect(s Source, of claim) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.m[penaltyKey{s.Site, s.Addr, of}] != nil
}

// until returns when a source may be asked for a claim again, or the zero time if it may be asked now.
func (b *penalties) until(s Source, of claim) time.Time {
	b.mu.Lock()
	defer b.mu.Unlock()
	k := penaltyKey{s.Site, s.Addr, of}
	p := b.m[k]
	if p == nil || !p.until.After(time.Now()) {
		return time.Time{}
	}
	return p.until
}

// clear removes a source's penalty for a claim, after it sent the complete, correct content.
func (b *penalties) clear(s Source, of claim) {
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.m, penaltyKey{s.Site, s.Addr, of})
}
