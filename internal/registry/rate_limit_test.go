package registry

import (
	"errors"
	"net/http"
	"testing"
	"testing/synctest"
	"time"
)

func TestRateLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for retryAfter, pause := range map[time.Duration]time.Duration{
			0: shortestPause, 20 * time.Second: 20 * time.Second, time.Hour: longestPause,
		} {
			l, refusal := new(rateLimit), &Error{Status: http.StatusTooManyRequests, RetryAfter: retryAfter}
			paused := func() bool { return errors.Is(l.check(call{path: "other"}, ""), ErrTooMany) }
			l.record(call{path: "a"}, refusal)
			l.record(call{path: "a"}, refusal)
			l.record(call{path: "b"}, nil)
			if l.record(call{path: "c"}, refusal); paused() {
				t.Error("the limits of single paths stop the others")
			}
			l.record(call{path: "a"}, refusal)
			if time.Sleep(pause - time.Millisecond); !paused() {
				t.Errorf("Retry-After %s: the pause is shorter than %s", retryAfter, pause)
			}
			if err := l.check(call{op: OpPushBlob, method: http.MethodDelete}, ""); err != nil {
				t.Errorf("an upload can't be cancelled: %v", err)
			}
			if time.Sleep(time.Millisecond); paused() {
				t.Errorf("Retry-After %s: the pause is longer than %s", retryAfter, pause)
			}
		}
	})
}
