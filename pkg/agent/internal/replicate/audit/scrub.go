package audit

import (
	"context"
	"encoding/binary"
	"encoding/hex"
	"iter"
	"log/slog"
	"time"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/wait"
)

const (
	// scrubSlices is the number of slices of a pass, which take equal time. The repositories of each slice are
	// listed when it begins, so that new content is checked, too.
	scrubSlices = 64
	// scrubWindow is how many digests are sorted in memory at a time.
	scrubWindow = 4096
	// scrubSaveInterval is the least time between two writes of the position.
	scrubSaveInterval = 10 * time.Second
	// scrubMaxSpeedup is how much faster than usual a late pass may go, for example after the agent was stopped
	// for long.
	scrubMaxSpeedup = 10
	// scrubRetryDelay is the wait while the registry does not answer.
	scrubRetryDelay = 10 * time.Second
)

// ScrubState is the position of a pass. The store keeps it over a restart.
type ScrubState struct {
	// Ends is when the pass should be through.
	Ends time.Time `json:"ends"`
	// At is the digest that was checked last, as hex and after its prefix; empty: none yet.
	At string `json:"at,omitempty"`
	// Done is the Due of the item that was checked last.
	Done float64 `json:"done,omitempty"`
}

// scrubber checks every digest of the catalog in turn, pass after pass.
//
// It takes the items in the order of their positions: see scrub_order.go. An item says when it is due, so
// nothing must be counted to spread the checks over the interval. A pass that was interrupted, or is late,
// spreads the rest over the remaining time.
type scrubber struct {
	interval time.Duration
	// list yields the items whose position p has after < p < before, in order. An empty before is no bound.
	list func(ctx context.Context, after, before string) iter.Seq[scrubItem]
	// check checks one digest. It returns false if the registry does not answer; the scrub then tries again later.
	check func(ctx context.Context, item scrubItem) bool
	load  func() (ScrubState, error)
	save  func(ScrubState) error
	log   *slog.Logger
	env   *env.Env

	state   ScrubState
	savedAt time.Time
}

// fraction maps a position to a number between 0 and 1.
func fraction(hexDigest string) float64 {
	var b [8]byte
	_, _ = hex.Decode(b[:], []byte(hexDigest[:min(len(hexDigest), 16)]))
	return float64(binary.BigEndian.Uint64(b[:])) / (1 << 64)
}

// sliceEnd returns the first position after the slice of a position; empty: it is the last slice.
func sliceEnd(hexDigest string) string {
	n := int(fraction(hexDigest)*scrubSlices) + 1
	if n >= scrubSlices {
		return ""
	}
	return hex.EncodeToString([]byte{byte(n * 256 / scrubSlices)})
}

// run scrubs until ctx ends.
func (s *scrubber) run(ctx context.Context) {
	var err error
	if s.state, err = s.load(); err != nil {
		s.log.Warn("loading the position of the scrub failed; it starts from the beginning", "error", err)
		s.state = ScrubState{}
	}
	if s.state.Ends.IsZero() {
		// So that sites that were installed together do not check the same content at the same time.
		if !wait.Sleep(ctx, s.env.Between(0, s.interval/100)) {
			return
		}
		s.state = ScrubState{Ends: s.env.Now().Add(s.interval)}
	}
	for s.finishPass(ctx) {
		s.state = ScrubState{Ends: s.env.Now().Add(s.interval)}
		s.saveState(true)
	}
	s.saveState(true)
}

// saveState stores the position: at once, or if the last time was long ago.
func (s *scrubber) saveState(force bool) {
	if !force && time.Since(s.savedAt) < scrubSaveInterval {
		return
	}
	s.savedAt = time.Now()
	if err := s.save(s.state); err != nil {
		s.log.Warn("storing the position of the scrub failed", "error", err)
	}
}

// finishPass does the rest of a pass. It returns false if ctx ended.
func (s *scrubber) finishPass(ctx context.Context) bool {
	begin := time.Now()
	from := max(fraction(s.state.At), s.state.Done)
	// An interval that was made shorter since counts at once.
	left := min(max(s.env.Until(s.state.Ends), time.Duration(float64(s.interval/scrubMaxSpeedup)*(1-from))), s.interval)
	due := func(p float64) bool {
		at := begin.Add(time.Duration(float64(left) * (p - from) / (1 - from)))
		return wait.Sleep(ctx, time.Until(at))
	}
	for {
		end := sliceEnd(s.state.At)
		for item := range s.list(ctx, s.state.At, end) {
			if !due(max(fraction(item.Prefix+item.Digest), item.Due)) {
				return false
			}
			for !s.check(ctx, item) {
				if !wait.Sleep(ctx, scrubRetryDelay) {
					return false
				}
			}
			if ctx.Err() != nil {
				return false // the check may be incomplete
			}
			s.state.At = item.Prefix + item.Digest
			s.state.Done = item.Due
			s.saveState(false)
		}
		if end == "" {
			return due(1)
		}
		if !due(fraction(end)) {
			return false
		}
		s.state.At = end
	}
}

// MinBurst is the burst of all rate limits, in bytes: the size of the largest message.
const MinBurst = 1 << 20
