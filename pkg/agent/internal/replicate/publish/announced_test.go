package publish

import (
	"errors"
	"fmt"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
)

// TestAnnouncedChecks: the registry is asked again after growing waits, for about a minute. The checks end when a
// worker has seen the change, and pause while the registry asks for it.
func TestAnnouncedChecks(t *testing.T) {
	const was, pushed = "sha256:a", "sha256:b"
	k := queue.Key{Repository: "app", Tag: "1"}
	answers := func(digest string) func(time.Duration) (string, error) {
		return func(time.Duration) (string, error) { return digest, nil }
	}
	for _, tt := range []struct {
		name   string
		shows  func(time.Duration) (string, error) // after a time
		looks  bool                                // a worker checks the tag when it is prompted
		checks int
		works  []time.Duration
		ends   time.Duration
	}{
		{"it was replaced long ago", answers(was), true, MaxChecks, []time.Duration{1575 * time.Millisecond}, 51175 * time.Millisecond},
		{"shown soon", func(at time.Duration) (string, error) {
			if at < 100*time.Millisecond {
				return was, nil
			}
			return pushed, nil
		}, true, 3, []time.Duration{175 * time.Millisecond}, 375 * time.Millisecond},
		{"something else is shown soon", func(at time.Duration) (string, error) {
			if at < 100*time.Millisecond {
				return was, nil
			}
			return "sha256:c", nil
		}, true, MaxChecks, []time.Duration{175 * time.Millisecond, 1575 * time.Millisecond}, 51175 * time.Millisecond},
		{"no answer", func(time.Duration) (string, error) { return "", errors.New("refused") }, false, MaxChecks,
			[]time.Duration{1575 * time.Millisecond, 51175 * time.Millisecond}, 51175 * time.Millisecond},
		{"asked to wait", func(at time.Duration) (string, error) {
			if at < time.Minute {
				return "", &registry.Error{Status: http.StatusTooManyRequests, RetryAfter: time.Minute}
			}
			return pushed, nil
		}, true, 2, []time.Duration{time.Minute + FirstCheck}, time.Minute + 5*FirstCheck},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, start := newAnnouncements(), time.Now()
				if !s.Note(k, Announcement{Digest: pushed, At: start}) || !s.Expects(k, was) {
					t.Fatal("it is not remembered")
				}
				s.NoteServed(k, was, start)
				var works []time.Duration
				checks := 0
				for wait := FirstCheck; wait > 0; checks++ {
					time.Sleep(wait)
					n, ok := s.Get(k)
					if !ok {
						break
					}
					digest, err := tt.shows(time.Since(start))
					var work bool
					if work, wait = s.noteCheck(k, n, digest, err, false); work {
						works = append(works, time.Since(start))
						if tt.looks {
							s.NoteServed(k, digest, time.Now())
						}
					}
				}
				if fmt.Sprint(works) != fmt.Sprint(tt.works) || checks != tt.checks || time.Since(start) != tt.ends {
					t.Errorf("%d checks until %s, workers prompted after %v; want %d, %s, %v",
						checks, time.Since(start), works, tt.checks, tt.ends, tt.works)
				}
				if _, ok := s.Get(k); ok || s.Expects(k, was) {
					t.Error("it is still remembered")
				}
			})
		})
	}
}

// TestAnnouncedIsBounded: the newest announcement of a key replaces older ones, and their number is bounded.
func TestAnnouncedIsBounded(t *testing.T) {
	s, now := newAnnouncements(), time.Now()
	k := queue.Key{Repository: "app", Tag: "1"}
	s.Note(k, Announcement{Digest: "sha256:b", At: now})
	if s.Note(k, Announcement{Digest: "sha256:a", At: now.Add(-time.Second)}) {
		t.Error("an older one took its place")
	}
	s.NoteServed(k, "sha256:b", now.Add(-time.Minute))
	if _, ok := s.Get(k); !ok {
		t.Error("an answer from before the announcement served it")
	}
	for i := range maxAnnounced + 10 {
		s.Note(queue.Key{Repository: "app", Tag: fmt.Sprint(i)}, Announcement{Digest: "sha256:a", At: now})
	}
	if len(s.byKey) != maxAnnounced {
		t.Errorf("%d are remembered", len(s.byKey))
	}
	if !s.Note(k, Announcement{Deleted: true, At: now}) {
		t.Error("a newer one of a known key was refused")
	}
}

// TestAnnouncedLateChecks: an expected push is checked for a long time, but less and less often.
func TestAnnouncedLateChecks(t *testing.T) {
	k := queue.Key{Repository: "app", Tag: "late"}
	synctest.Test(t, func(t *testing.T) {
		s, start := newAnnouncements(), time.Now()
		s.Note(k, Announcement{Digest: "sha256:b", At: start})
		for wait := FirstCheck; wait > 0; {
			time.Sleep(wait)
			if wait > time.Since(start)/2+FirstCheck {
				t.Errorf("a wait of %s after %s", wait, time.Since(start))
			}
			n, _ := s.Get(k)
			_, wait = s.noteCheck(k, n, "", nil, true)
		}
		if _, ok := s.Get(k); ok || time.Since(start) < lateCheckPeriod {
			t.Errorf("it was checked until %s", time.Since(start))
		}
	})
}
