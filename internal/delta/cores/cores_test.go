package cores

import (
	"errors"
	"io"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"
)

func TestMap(t *testing.T) {
	broken := errors.New("broken")
	for _, fails := range []string{"nothing", "next", "work", "emit"} {
		synctest.Test(t, func(t *testing.T) {
			fail := func(stage string, job int) error {
				if stage == fails && job == 50 {
					return broken
				}
				return nil
			}
			random, jobs, emitted := rand.New(rand.NewPCG(1, 2)), 0, 0
			type job struct {
				n     int
				takes time.Duration
			}
			err := Map(t.Context(), 4, func() (job, error) {
				if jobs++; jobs > 100 {
					return job{}, io.EOF
				}
				return job{jobs, time.Duration(random.IntN(1000))}, fail("next", jobs)
			}, func() func(job) (int, error) {
				return func(j job) (int, error) { time.Sleep(j.takes); return j.n, fail("work", j.n) }
			}, func(n int) error {
				if emitted++; n != emitted {
					t.Errorf("result %d comes as number %d", n, emitted)
				}
				return fail("emit", n)
			})
			if fails == "nothing" && (err != nil || emitted != 100) || fails != "nothing" && (err != broken || jobs > 56) {
				t.Errorf("%s fails: %v after %d jobs and %d results", fails, err, jobs, emitted)
			}
		})
	}
}
