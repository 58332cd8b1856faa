package audit

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"iter"
	"log/slog"
	"slices"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// scrubbed is a registry in which a scrub records what it checks.
type scrubbed struct {
	mu      sync.Mutex // of digests and away
	digests []string   // sorted
	checked []string
	at      []time.Time
	away    bool
	state   ScrubState
}

func newScrubbed(n int) *scrubbed {
	s := &scrubbed{}
	for i := range n {
		s.digests = append(s.digests, hexOf(strconv.Itoa(i)))
	}
	slices.Sort(s.digests)
	return s
}

func hexOf(word string) string {
	sum := sha256.Sum256([]byte(word))
	return hex.EncodeToString(sum[:])
}

func (r *scrubbed) scrubber(t *testing.T, interval time.Duration) *scrubber {
	dir := t.TempDir()
	return &scrubber{
		interval: interval, log: slog.New(slog.DiscardHandler),
		list: func(ctx context.Context, after, before string) iter.Seq[scrubItem] {
			return listSorted(ctx, dir, slog.New(slog.DiscardHandler), after, func(_ context.Context, w *window) {
				r.mu.Lock()
				defer r.mu.Unlock()
				for _, d := range slices.Backward(r.digests) {
					if before == "" || d < before {
						w.add("sha256:"+d, false, 1, "a")
					}
				}
			})
		},
		check: func(_ context.Context, it scrubItem) bool {
			r.mu.Lock()
			defer r.mu.Unlock()
			if r.away {
				return false
			}
			r.checked, r.at = append(r.checked, it.Digest), append(r.at, time.Now())
			return true
		},
		load: func() (ScrubState, error) { return r.state, nil },
		save: func(s ScrubState) error { r.state = s; return nil },
	}
}

// runFor runs a scrubber for a time.
func runFor(t *testing.T, s *scrubber, d time.Duration) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), d)
	defer cancel()
	s.run(ctx)
}

const week = 168 * time.Hour

// TestScrub_OncePerInterval: everything is checked once in each interval, in order and evenly spread.
func TestScrub_OncePerInterval(t *testing.T) {
	t.Parallel()
	for _, n := range []int{0, 1, 1000, 2*scrubWindow*scrubSlices/100 + 7, 3 * scrubWindow} {
		t.Run(fmt.Sprint(n), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newScrubbed(n)
				r.state.Ends = time.Now().Add(week) // begins now
				begin := time.Now()
				runFor(t, r.scrubber(t, week), week-time.Second)
				if !slices.Equal(r.checked, r.digests) {
					t.Fatalf("checked %d of %d", len(r.checked), n)
				}
				for i, at := range r.at {
					if want := begin.Add(time.Duration(fraction(r.digests[i]) * float64(week))); at.Sub(want).Abs() > time.Second {
						t.Fatalf("digest %d was checked %s from its time", i, at.Sub(want))
					}
				}
				r.checked = nil
				runFor(t, r.scrubber(t, week), week)
				if !slices.Equal(r.checked, r.digests) {
					t.Fatalf("in the second pass checked %d of %d", len(r.checked), n)
				}
			})
		})
	}
}

// TestScrub_GoesOn: an interrupted scrub resumes where it was, and ends in time.
func TestScrub_GoesOn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newScrubbed(5000)
		r.state.Ends = time.Now().Add(week)
		for range 5 {
			runFor(t, r.scrubber(t, week), 20*time.Hour)
			time.Sleep(8 * time.Hour)
		}
		runFor(t, r.scrubber(t, week), 28*time.Hour-time.Second)
		if !slices.Equal(r.checked, r.digests) {
			t.Fatalf("checked %d of 5000", len(r.checked))
		}
	})
}

// TestScrub_Late: after a long stop, the rest is checked soon, but not at once.
func TestScrub_Late(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newScrubbed(1000)
		r.state = ScrubState{Ends: time.Now().Add(-week), At: r.digests[499]}
		begin := time.Now()
		runFor(t, r.scrubber(t, week), week/scrubMaxSpeedup*6/10)
		if len(r.checked) < 500 || !slices.Equal(r.checked[:500], r.digests[500:]) {
			t.Fatalf("checked %d of 500", len(r.checked))
		}
		if middle := r.at[250].Sub(begin); middle < week/scrubMaxSpeedup/5 {
			t.Fatalf("half of it was done within %s", middle)
		}
	})
}

// TestScrub_Shorter: a shorter interval applies at once.
func TestScrub_Shorter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newScrubbed(100)
		r.state.Ends = time.Now().Add(week)
		runFor(t, r.scrubber(t, time.Hour), time.Hour-time.Second)
		if len(r.checked) != 100 {
			t.Fatalf("checked %d of 100", len(r.checked))
		}
	})
}

// TestScrub_SeesWhatCame: content that is added before its turn is checked in the current pass.
func TestScrub_SeesWhatCame(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newScrubbed(10)
		r.state.Ends = time.Now().Add(week)
		ctx, cancel := context.WithTimeout(t.Context(), week-time.Second)
		defer cancel()
		done := make(chan struct{})
		go func() { defer close(done); r.scrubber(t, week).run(ctx) }()
		time.Sleep(week / 4)
		synctest.Wait()
		late := "c0ffee" + hexOf("late")[6:]
		r.mu.Lock()
		r.digests = append(r.digests, late)
		slices.Sort(r.digests)
		r.mu.Unlock()
		<-done
		if !slices.Contains(r.checked, late) || len(r.checked) != 11 {
			t.Fatalf("checked %v", r.checked)
		}
	})
}

// TestScrub_RegistryAway: nothing is skipped while the registry does not respond.
func TestScrub_RegistryAway(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newScrubbed(100)
		r.state.Ends = time.Now().Add(week)
		r.away = true
		go func() {
			time.Sleep(week / 2)
			r.mu.Lock()
			defer r.mu.Unlock()
			r.away = false
		}()
		runFor(t, r.scrubber(t, week), week-time.Second)
		if !slices.Equal(r.checked, r.digests) {
			t.Fatalf("checked %d of 100", len(r.checked))
		}
	})
}
