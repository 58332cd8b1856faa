package integration

import (
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/v1/remote"
)

// TestPushesArriveWithoutASweep: the distribution registry reports a push before it shows the tag. Every push
// is published and delivered all the same, without a sweep. The times are logged, but not checked.
func TestPushesArriveWithoutASweep(t *testing.T) {
	t.Parallel()
	const never = "sweep: {interval: 1h}\n"
	sites := start(t,
		spec{name: "hq-a", group: "hq", extra: never, registry: true, distribution: true},
		spec{name: "gd-a", group: "hq/gd", extra: never}, spec{name: "sz-a", group: "hq/gd/sz", extra: never},
	)
	hq, below := sites["hq-a"], []*site{sites["gd-a"], sites["sz-a"]}
	const pushes, atOnce = 20, 4
	times := make([]time.Duration, pushes)
	var pushers sync.WaitGroup
	for w := range atOnce {
		pushers.Go(func() {
			for i := w; i < pushes; i += atOnce {
				ref := fmt.Sprintf("app/r%d:v%d", i%7, i)
				digest := push(t, hq, ref, image(t, 1<<12, 1))
				pushed := time.Now()
				for _, s := range below {
					eventually(t, s.name+" shows "+ref, func() error { return checkServes(t, s, ref, digest) })
				}
				times[i] = time.Since(pushed)
			}
		})
	}
	pushers.Wait()
	slices.Sort(times)
	t.Logf("%d pushes of new tags, from push to arrival at all %d sites below: median %s, worst %s",
		pushes, len(below), times[pushes/2].Round(time.Millisecond), times[pushes-1].Round(time.Millisecond))

	// A tag that moves, and one that is deleted.
	const ref = "app/r0:v0"
	moved := push(t, hq, ref, image(t, 1<<12, 1))
	for _, s := range below {
		waitServes(t, s, ref, moved)
	}
	if err := remote.Delete(reference(t, hq, ref)); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the deletion is noticed", func() error {
		for _, w := range hq.where(ref) {
			if w.Site == hq.name && w.State != "delivered" {
				return nil
			}
		}
		return fmt.Errorf("headquarters is still said to show %s", ref)
	})
}
