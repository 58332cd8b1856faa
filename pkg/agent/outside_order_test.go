package agent

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

// A site that was away, and one that was wiped, put the tags oldest first, although the newer images are smaller. A
// fresh push does not wait long. The newest image comes back when a rule deletes it.
func TestTagsArePutOldestFirst(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq-a", group: "hq"},
			spec{name: "gd-a", group: "hq/gd", fake: true, extra: "drift: {deleted: accept}\nsweep: {interval: 20s}\n"})
		hq, gd := sites["hq-a"], sites["gd-a"]
		link := hq.linkTo(gd)
		link.Shape(16<<10, time.Millisecond)
		var mu sync.Mutex
		var put, want []string
		gd.faulty.OnMove(func(ref, digest string) {
			mu.Lock()
			defer mu.Unlock()
			if digest != "" && strings.HasPrefix(ref, "app/") {
				put = append(put, ref)
			}
		})
		expectOrder := func(what string) {
			t.Helper()
			eventually(t, what, func() error {
				mu.Lock()
				defer mu.Unlock()
				if len(put) < len(want) {
					return fmt.Errorf("it has only %v", put)
				}
				return nil
			})
			mu.Lock()
			defer mu.Unlock()
			if !slices.Equal(put, want) {
				t.Fatalf("%s: it put %v, want %v", what, put, want)
			}
			put = nil
		}

		link.Cut()
		var newest string
		for n := 1; n <= 11; n++ { // more than a repository has workers
			size := 1 << 10
			if n <= 2 {
				size = 300 << 10
			}
			want = append(want, fmt.Sprint("app/web:1.", n))
			newest = hq.push(want[n-1], image(size, 1))
		}
		time.Sleep(time.Minute)
		link.Heal()
		hq.where("app/web:1.11", "gd-a", inState("waiting", "older tags of its repository are put first"))
		expectOrder("after an outage")
		hq.quiet("app/web:1.11", newest)

		gd.faulty.Wipe()
		expectOrder("after a wipe")
		hq.quiet("app/web:1.11", newest)

		for range 2 {
			gd.faulty.SetTag("app/web", "1.10", "")
			gd.faulty.SetTag("app/web", "1.11", "")
			gd.shows("app/web:1.11", newest)
			hq.quiet("app/web:1.11", newest)
		}
		hq.where("app/web:1.10", "gd-a", inState("accepted"))
		events, err := gd.get("/api/v1/events")
		if n := strings.Count(events, `"NewestDeleted"`); err != nil || n != 1 {
			t.Errorf("%d warnings, want 1: %v %s", n, err, events)
		}

		hq.push("app/web:2.0", image(mib, 1))
		began := time.Now()
		gd.shows("app/web:2.1", hq.push("app/web:2.1", image(1<<10, 1)))
		if err := gd.gone("app/web:2.0"); err != nil || time.Since(began) > 20*time.Second {
			t.Errorf("a small push took %v behind a large one: %v", time.Since(began), err)
		}
	})
}
