package sweep

import (
	"time"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/pkg/catalog"
)

const (
	// maxTagsPerSecond is how many tags a sweep asks for in a second on average at most.
	maxTagsPerSecond = 100
	// minShare is how many tags a sweep may always ask for, however short the interval.
	minShare = 1000
)

// share spreads the requests for the tags of a large registry over several sweeps, which make a round. Each
// sweep still lists all tags, so new and missing ones are found at once. Only a tag that moved without a
// notification is found later, when its turn comes.
type share struct {
	limit       int  // tags that a sweep asks for at most
	includesAll bool // this sweep asks for all tags, however many
	round
}

// round is the state of a share.
type round struct {
	Tags        int       // that were found so far in this sweep
	Part, Parts uint32    // this sweep, and how many there are
	Number      uint32    // how many rounds there were before
	Began       time.Time // this round
	Since       time.Time // all tags were asked for since then; zero: not yet
}

func newShare(e *env.Env, spread time.Duration) share {
	return share{limit: env.Bound(e, max(minShare, int(maxTagsPerSecond*spread.Seconds())))}
}

// begin begins a sweep. A whole one asks for all tags.
func (r *share) begin(whole bool) {
	if whole || r.Part == 0 {
		r.Part = 0
		r.Parts = 1
		r.Began = time.Now()
		if !whole {
			r.Parts = uint32(max(1, (r.Tags+r.limit-1)/r.limit)) //nolint:gosec // no registry has so many tags
		}
	}
	r.Tags = 0
	r.includesAll = whole
}

// isOutgrown reports whether this sweep has found far more tags than the round was planned for, as after a site was filled.
// Then it asks for no more of them, and a new round begins.
func (r *share) isOutgrown() bool { return !r.includesAll && r.Tags > 2*r.limit*int(max(r.Parts, 1)) }

// includes reports whether this sweep asks for a tag of a repository with so many tags. The tags of a repository take their
// turn together unless they are many, since their stored states lie together on the disk.
func (r *share) includes(ref catalog.Ref, tags int) bool {
	name := ref.Repository
	if tags > r.limit/10 {
		name = ref.String()
	}
	return !r.isOutgrown() && (r.Parts <= 1 || hashOf(name)/ReferrersEvery%r.Parts == r.Part)
}

// end ends a sweep that the registry answered.
func (r *share) end() {
	if r.isOutgrown() {
		r.Part = 0
	} else if r.Part++; r.Part >= r.Parts {
		r.Part = 0
		r.Since = r.Began
		r.Number++
	}
}
