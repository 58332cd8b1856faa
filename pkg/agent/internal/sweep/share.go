package sweep

import (
	"time"

	"github.com/fanout-io/fanout/pkg/catalog"
)

const (
	// askedPerSecond is how many tags a sweep asks for in a second on average at most.
	askedPerSecond = 100
	// leastShare is how many tags a sweep may always ask for, however short the interval.
	leastShare = 1000
)

// share spreads the requests for the tags of a large registry over several sweeps, which make a round. Each
// sweep still lists all tags, so new and missing ones are found at once. Only a tag that moved without a
// notification is found later, when its turn comes.
type share struct {
	most        int       // tags that a sweep asks for at most
	tags        int       // that were found so far in this sweep
	part, parts uint32    // of the round: this sweep, and how many there are
	round       uint32    // how many rounds there were before
	began       time.Time // this round
	since       time.Time // all tags were asked for since then; zero: not yet
}

func newShare(spread time.Duration) share {
	return share{most: max(leastShare, int(askedPerSecond*spread.Seconds()))}
}

// begin begins a sweep. A whole one asks for all tags.
func (r *share) begin(whole bool) {
	if whole || r.part == 0 {
		r.part, r.parts, r.began = 0, 1, time.Now()
		if !whole {
			r.parts = uint32(max(1, (r.tags+r.most-1)/r.most)) //nolint:gosec // no registry has so many tags
		}
	}
	r.tags = 0
}

// has counts a tag, and reports whether this sweep asks for it.
func (r *share) has(ref catalog.Ref) bool {
	r.tags++
	return r.parts <= 1 || hashOf(ref.String())/ReferrersEvery%r.parts == r.part
}

// end ends a sweep that the registry answered.
func (r *share) end() {
	if r.part++; r.part >= r.parts {
		r.part, r.since = 0, r.began
		r.round++
	}
}
