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
	// scrubSlices is the number of slices into which a pass is divided. Each slice takes the same time. Its
	// repositories are listed when it begins, so that new content is checked, too.
	scrubSlices = 64
	// scrubWindow is how many digests are sorted in memory at a time.
	scrubWindow = 4096
	// scrubSaveInterval is the minimum time between two writes of the position to the store.
	scrubSaveInterval = 10 * time.Second
	// scrubMaxSpeedup is how many times faster than usual a late pass may run, for example after the agent was
	// stopped for a long time.
	scrubMaxSpeedup = 10
	// scrubRetryDelay is the time to wait before the next attempt if the registry does not answer.
	scrubRetryDelay = 10 * time.Second
)

// ScrubState is the progress of a pass. It is stored, so that the pass continues after a restart.
type ScrubState struct {
	// Ends is when the pass should be finished.
	Ends time.Time `json:"ends"`
	// At is the position up to which the pass has checked: the Prefix and Digest of the last item, or the end
	// of the last slice. It is empty at the beginning of a pass.
	At string `json:"at,omitempty"`
	// Done is the fraction of the pass, from 0 to 1, at which the last checked item was due (its
	// scrubItem.Due).
	Done float64 `json:"done,omitempty"`
}

// scrubber schedules the scrub, the background check that reads all content of the registry. It checks every
// manifest and blob of the catalog in turn. These are the items. One pass over all items takes one interval.
//
// Each item has a position, a string of hex digits: the hash of its repository's name (Prefix), followed by
// its digest. Positions are evenly distributed, so the position of an item determines at which fraction of the
// pass it is due. For example, a position that begins with "80" is due after half of the pass. This spreads
// the checks over the interval without counting the items first. A pass that was interrupted or is late
// spreads the remaining items over the remaining time.
type scrubber struct {
	interval time.Duration

	// list yields the items whose position p satisfies after < p < before, in order. If before is empty, there
	// is no upper bound.
	list func(ctx context.Context, after, before string) iter.Seq[scrubItem]
	// check checks one item, and repairs it. done is false if the registry does not answer or the repair has
	// failed. The scrub then tries the item again later.
	check func(ctx context.Context, item scrubItem) (done bool)

	// load and save read and write the state in the store.
	load func() (ScrubState, error)
	save func(ScrubState) error

	log *slog.Logger
	env *env.Env

	state   ScrubState
	savedAt time.Time
}

// fraction maps a position to a number between 0 and 1, by reading its first 16 hex digits as a binary
// fraction. For example, "" gives 0, "80…" gives 0.5, and "c0…" gives 0.75.
func fraction(position string) float64 {
	var b [8]byte
	_, _ = hex.Decode(b[:], []byte(position[:min(len(position), 16)]))
	return float64(binary.BigEndian.Uint64(b[:])) / (1 << 64)
}

// sliceEnd returns the position at which the slice that contains the given position ends, and the next slice
// begins. It returns "" for the last slice.
func sliceEnd(position string) string {
	nextSlice := int(fraction(position)*scrubSlices) + 1
	if nextSlice >= scrubSlices {
		return ""
	}
	firstByte := byte(nextSlice * 256 / scrubSlices)
	return hex.EncodeToString([]byte{firstByte})
}

// run scrubs until ctx ends.
func (s *scrubber) run(ctx context.Context) {
	var err error
	if s.state, err = s.load(); err != nil {
		s.log.Warn("loading the position of the scrub failed; it starts from the beginning", "error", err)
		s.state = ScrubState{}
	}

	if s.state.Ends.IsZero() {
		// The first pass starts after a random delay, so that sites that were installed together do not check
		// the same content at the same time.
		if !wait.Sleep(ctx, s.env.Between(0, s.interval/100)) {
			return
		}
		s.state = ScrubState{Ends: s.env.Now().Add(s.interval)}
	}

	for s.finishPass(ctx) {
		s.state = ScrubState{Ends: s.env.Now().Add(s.interval)}
		s.saveState(true /* force */)
	}
	s.saveState(true /* force */)
}

// saveState stores the state. Unless force is set, it does so at most once in scrubSaveInterval.
func (s *scrubber) saveState(force bool) {
	if !force && time.Since(s.savedAt) < scrubSaveInterval {
		return
	}
	s.savedAt = time.Now()
	if err := s.save(s.state); err != nil {
		s.log.Warn("storing the position of the scrub failed", "error", err)
	}
}

// finishPass runs the rest of the current pass. completed is false if ctx has ended first.
func (s *scrubber) finishPass(ctx context.Context) (completed bool) {
	schedule := s.scheduleRest()
	for {
		end := sliceEnd(s.state.At)
		if !s.finishSlice(ctx, schedule, end) {
			return false
		}

		if isLastSlice := end == ""; isLastSlice {
			const endOfPass = 1
			return schedule.sleepUntil(ctx, endOfPass)
		}
		if !schedule.sleepUntil(ctx, fraction(end)) {
			return false
		}
		s.state.At = end
	}
}

// finishSlice checks the remaining items before the position end, each when it is due. completed is false if ctx
// has ended first.
func (s *scrubber) finishSlice(ctx context.Context, schedule passSchedule, end string) (completed bool) {
	for item := range s.list(ctx, s.state.At, end) {
		// The positions of a repository's items all begin alike, so they would all be due at once. item.Due
		// spreads them over the time until the next repository.
		position := item.Prefix + item.Digest
		if !schedule.sleepUntil(ctx, max(fraction(position), item.Due)) {
			return false
		}

		for !s.check(ctx, item) {
			if !wait.Sleep(ctx, scrubRetryDelay) {
				return false
			}
		}
		if ctx.Err() != nil {
			return false // The check may have been incomplete.
		}

		s.state.At = position
		s.state.Done = item.Due
		s.saveState(false /* force */)
	}
	return true
}

// passSchedule spreads the rest of a pass evenly over a period of time.
type passSchedule struct {
	begin    time.Time
	duration time.Duration
	// done is the fraction of the whole pass that was finished at begin.
	done float64
}

// scheduleRest returns the schedule for the rest of the current pass, which begins now.
func (s *scrubber) scheduleRest() passSchedule {
	begin := time.Now()
	done := max(fraction(s.state.At), s.state.Done)

	// The pass should end on time, but may not run faster than scrubMaxSpeedup allows.
	minDuration := time.Duration(float64(s.interval/scrubMaxSpeedup) * (1 - done))
	duration := max(s.env.Until(s.state.Ends), minDuration)
	// If the interval in the configuration was shortened, that takes effect at once.
	duration = min(duration, s.interval)

	return passSchedule{begin: begin, duration: duration, done: done}
}

// sleepUntil waits until the given fraction of the whole pass is due. It returns false if ctx has ended.
func (p passSchedule) sleepUntil(ctx context.Context, due float64) bool {
	offset := time.Duration(float64(p.duration) * (due - p.done) / (1 - p.done))
	return wait.Sleep(ctx, time.Until(p.begin.Add(offset)))
}

// MinBurst is the minimum burst of all rate limiters, in bytes. It is the size of the largest message.
const MinBurst = 1 << 20
