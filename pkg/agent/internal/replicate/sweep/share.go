package sweep

import (
	"time"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/pkg/catalog"
)

const (
	// maxTagsPerSecond limits the average number of tags that a sweep requests per second.
	maxTagsPerSecond = 100
	// minShare is the number of tags that a sweep may always request, however short the interval is.
	minShare = 1000
)

// share selects the tags that a regular sweep requests. It spreads the requests for the tags of a large
// registry over several sweeps, which together make a round. Each sweep still lists all tags, so it finds new
// and missing tags at once. Only a tag that has moved without a notification is found later, when its turn
// comes.
type share struct {
	limit       int  // tags that a sweep asks for at most
	includesAll bool // this sweep asks for all tags, however many
	round
}

// round is the progress of the current round. It is stored as JSON, so that a restart continues the round.
type round struct {
	Tags        int       // that were found so far in this sweep
	Part, Parts uint32    // this sweep, and how many there are
	Number      uint32    // how many rounds there were before
	Began       time.Time // this round
	Since       time.Time // all tags were asked for since then; zero: not yet
}

// newShare returns a share for sweeps that spread their requests over the given time.
func newShare(e *env.Env, spread time.Duration) share {
	return share{limit: env.Bound(e, max(minShare, int(maxTagsPerSecond*spread.Seconds())))}
}

// begin starts a sweep. If it is the first sweep of a round, the round is planned for the number of tags that
// the previous sweep has found. If whole is set, the sweep requests all tags, and is a round of its own.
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

// isOutgrown reports whether this sweep has found more than twice as many tags as the round was planned for,
// for example after a new site was filled. The sweep then requests no more tags, and a new round begins.
func (r *share) isOutgrown() bool { return !r.includesAll && r.Tags > 2*r.limit*int(max(r.Parts, 1)) }

// includes reports whether this sweep requests a tag. tags is the number of tags in its repository.
func (r *share) includes(ref catalog.Ref, tags int) bool {
	name := ref.Repository
	if tags > r.limit/10 {
		name = ref.String()
	}
	return !r.isOutgrown() && (r.Parts <= 1 || hashOf(name)/ReferrersEvery%r.Parts == r.Part)
}

// end completes a sweep during which the registry has answered, and advances the round.
func (r *share) end() {
	if r.isOutgrown() {
		r.Part = 0
	} else if r.Part++; r.Part >= r.Parts {
		r.Part = 0
		r.Since = r.Began
		r.Number++
	}
}
