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
// registry over several sweeps, which together make a round. For example, with 50,000 tags and a limit of
// 10,000, a round has five sweeps.
//
// Each sweep still lists all tags, so it finds new and missing tags at once. Only a tag that has moved without
// a notification is found later, when its turn comes.
type share struct {
	limit       int  // the number of tags that one sweep should request at most
	includesAll bool // whether this sweep requests all tags, however many there are
	round
}

// round is the progress of the current round. It is stored as JSON, so that a restart continues the round.
type round struct {
	// Tags is the number of tags that the current sweep has found so far.
	Tags int
	// Part is the index of the current sweep within the round, and Parts is the number of sweeps in the round.
	Part, Parts uint32
	// Number is the number of rounds that were completed before this one.
	Number uint32
	// Began is when this round began.
	Began time.Time
	// Since is when the last completed round began, so every tag has been requested since then. It is zero if no
	// round has been completed.
	Since time.Time
}

// newShare returns a share for sweeps that spread their requests over the given time.
func newShare(e *env.Env, spread time.Duration) share {
	limit := max(minShare, int(maxTagsPerSecond*spread.Seconds()))
	return share{limit: env.Bound(e, limit)}
}

// begin starts a sweep. If it is the first sweep of a round, the round is planned for the number of tags that
// the previous sweep has found. If includesAll is set, the sweep requests all tags, and is a round of its own.
func (r *share) begin(includesAll bool) {
	switch {
	case includesAll:
		r.beginRound(1)
	case r.Part == 0:
		sweepsNeeded := (r.Tags + r.limit - 1) / r.limit // rounded up
		r.beginRound(uint32(max(1, sweepsNeeded)))       //nolint:gosec // no registry has so many tags
	}

	r.Tags = 0
	r.includesAll = includesAll
}

// beginRound starts a round of the given number of sweeps.
func (r *share) beginRound(parts uint32) {
	r.Part = 0
	r.Parts = parts
	r.Began = time.Now()
}

// isOutgrown reports whether this sweep has found more than twice as many tags as the round was planned for,
// for example after a new site was filled. The sweep then requests no more tags, and a new round begins.
func (r *share) isOutgrown() bool {
	planned := r.limit * int(max(r.Parts, 1))
	return !r.includesAll && r.Tags > 2*planned
}

// includes reports whether this sweep requests a tag. repoTagCount is the number of tags in its repository.
func (r *share) includes(ref catalog.Ref, repoTagCount int) bool {
	if r.isOutgrown() {
		return false
	}
	if r.Parts <= 1 {
		return true
	}

	// The tags of a repository take their turn together, because their stored states lie together on the disk.
	// Only a repository that would fill more than a tenth of a sweep is divided.
	name := ref.Repository
	if repoTagCount > r.limit/10 {
		name = ref.String()
	}

	// The remainder hash%ReferrersEvery already selects the round in which the referrers of a ref (such as its
	// signatures) are checked. The quotient selects the sweep, so that the two choices are independent.
	quotient := hashOf(name) / ReferrersEvery
	return quotient%r.Parts == r.Part
}

// end completes a sweep during which the registry has answered, and advances the round.
func (r *share) end() {
	if r.isOutgrown() {
		r.Part = 0 // The round is abandoned, and the next sweep plans a longer one.
		return
	}

	r.Part++
	if r.Part >= r.Parts {
		r.Part = 0
		r.Since = r.Began
		r.Number++
	}
}
