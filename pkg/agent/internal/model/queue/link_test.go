package queue

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestLink_Probes(t *testing.T) {
	const keys = 100
	for name, c := range map[string]struct {
		known  bool          // the end of the stop
		within time.Duration // after that end, all keys are done
	}{"the end is known": {true, time.Second}, "the stop is lifted": {false, maxProbePause}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				q, end := NewQueue(), time.Now().Add(time.Hour)
				var tried, done atomic.Int64
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				go q.Serve(ctx, Workers, func(k Key) {
					switch tried.Add(1); {
					case !time.Now().Before(end):
						done.Add(1)
						q.Finish(k, Result{})
					case c.known:
						q.Finish(k, Result{Wait: Link, After: 24 * time.Hour, Reopens: end})
					default:
						q.Finish(k, Result{Wait: Link, After: 24 * time.Hour, Reopens: time.Time{}})
					}
				})
				for i := range keys {
					q.Add(Key{Repository: fmt.Sprint(i), Tag: "1"})
				}
				time.Sleep(time.Minute)
				for i := range keys {
					q.AddFor(Key{Repository: fmt.Sprint(i), Tag: "1"}, Swept)
				}
				time.Sleep(time.Until(end) - time.Second)
				if probes := tried.Load() - keys; probes < 120 || probes > 125 {
					t.Errorf("%d probes in an hour", probes)
				}
				time.Sleep(time.Second + c.within)
				if done.Load() != keys || !q.Idle() {
					t.Errorf("%d keys are done", done.Load())
				}
			})
		})
	}
}
