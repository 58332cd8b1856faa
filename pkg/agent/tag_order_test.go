package agent

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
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
		hq.waitRefStatus("app/web:1.11", "gd-a", inState("waiting", "older tags of its repository are put first"))
		expectOrder("after an outage")
		hq.waitDeliveredEverywhere("app/web:1.11", newest)

		gd.faulty.Wipe()
		expectOrder("after a wipe")
		hq.waitDeliveredEverywhere("app/web:1.11", newest)

		for range 2 {
			gd.faulty.SetTag("app/web", "1.10", "")
			gd.faulty.SetTag("app/web", "1.11", "")
			gd.waitServes("app/web:1.11", newest)
			hq.waitDeliveredEverywhere("app/web:1.11", newest)
		}
		hq.waitRefStatus("app/web:1.10", "gd-a", inState("accepted"))
		events, err := gd.get("/api/v1/events")
		if n := strings.Count(events, `"NewestDeleted"`); err != nil || n != 1 {
			t.Errorf("%d warnings, want 1: %v %s", n, err, events)
		}

		hq.push("app/web:2.0", image(mib, 1))
		began := time.Now()
		gd.waitServes("app/web:2.1", hq.push("app/web:2.1", image(1<<10, 1)))
		if err := gd.checkGone("app/web:2.0"); err != nil || time.Since(began) > 20*time.Second {
			t.Errorf("a small push took %v behind a large one: %v", time.Since(began), err)
		}
	})
}

// While a backlog arrives that two fixes have overtaken, the newer fix stays Harbor's most recently pushed image. In the end
// all are in the order of headquarters, also after a restart and a failed deletion of a date tag.
func TestOvertakingReleasesAreDatedInOrder(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq-a", group: "hq"},
			spec{name: "gd-a", group: "hq/gd", fake: true, harbor: true, extra: "drift: {deleted: accept}\nsweep: {interval: 20s}\n"})
		hq, gd := sites["hq-a"], sites["gd-a"]
		link := hq.linkTo(gd)
		link.Shape(16<<10, time.Millisecond)
		var put sync.Map // as Harbor dates tags: in whole seconds, and one that shows its digest already does not move
		gd.faulty.OnMove(func(ref, digest string) {
			if put.Store(ref, time.Now().Unix()); digest == "" && ref != "app/web:1.4" && !strings.Contains(ref, "fanout") {
				t.Errorf("%s has vanished", ref)
			}
		})
		dateOf := func(image string) (date int64) {
			for ref, digest := range gd.faulty.Tags() {
				if at, ok := put.Load(ref); ok && digest == image && strings.HasPrefix(ref, "app/web:") {
					date = max(date, at.(int64))
				}
			}
			return date
		}
		var images []string
		ref := func(n int) string { return fmt.Sprint("app/web:1.", n) }
		push := func(size int) { images = append(images, hq.push(ref(len(images)), image(size, 1))) }

		link.Cut()
		for _, size := range []int{100 << 10, 300 << 10, 400 << 10, 900 << 10} {
			push(size)
		}
		time.Sleep(time.Minute)
		link.Heal()
		hq.waitRefStatus(ref(3), "gd-a", inState("delivering"))
		push(1 << 10)
		push(1 << 10)
		gd.waitServes(ref(5), images[5])
		for n := range 3 {
			if n == 2 { // the fix has its second date tag by now
				second := func(r *http.Request) bool {
					return harbortest.On(http.MethodDelete, "/tags/fanout-hold")(r) && strings.HasSuffix(r.URL.Path, "2")
				}
				gd.faulty.AddFault(harbortest.Fault{Match: second, Times: 1, Status: http.StatusTooManyRequests})
			}
			gd.waitServes(ref(n), images[n])
			if time.Sleep(8 * time.Second); dateOf(images[5]) <= dateOf(images[n]) {
				t.Errorf("after %s the fix is not the most recently pushed image", ref(n))
			}
		}
		gd.timeUntilServed(ref(3), images[3], func() {})
		gd.kill()
		gd.start()
		time.Sleep(time.Minute)
		push(1 << 10)
		time.Sleep(time.Minute)
		for n := 1; n < len(images); n++ {
			if dateOf(images[n]) <= dateOf(images[n-1]) {
				t.Errorf("%s is not dated after %s", ref(n), ref(n-1))
			}
		}

		hq.unpublish(ref(4))
		until(t, "no tag keeps the deleted release", func() bool { return dateOf(images[4]) == 0 })
	})
}

// After a wipe, the repair of a released tag waits for an older tag. It must not keep the registry busy meanwhile.
func TestRepairWaitsQuietlyForOlderTags(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq-a", group: "hq"},
			spec{name: "gd-a", group: "hq/gd", fake: true, extra: "delta: never\nsweep: {interval: 20s}\nlimits: {spool: 1MiB}\n"})
		hq, gd := sites["hq-a"], sites["gd-a"]
		gd.waitServes("app/web:1", hq.push("app/web:1", image(2*mib, 1)))
		released := pushAndWait(hq, "app/web:2", gd)
		hq.promote("app/web:2", "live", `{name: all, groups: ["**"], soak: 1h}`)
		gd.waitServes("app/web:live", released)

		hq.linkTo(gd).Shape(32<<10, time.Millisecond)
		gd.faulty.Wipe()
		until(t, "the tag waits", func() bool {
			return gd.agent.refs.Pending(refOf("app/web:live")).GetReasonSentence().GetId() == "wait-older-tags"
		})
		gd.faulty.Requests()
		must(t, gd.agent.refs.RequestRepair(refOf("app/web:live")))
		time.Sleep(5 * time.Second)
		if n := len(gd.faulty.Requests()); n > 50 {
			t.Errorf("the registry got %d requests", n)
		}
		hq.waitDeliveredEverywhere("app/web:live", released)
	})
}

// Headquarters is refilled, and the tag of a held, signed image waits. Each attempt puts the signature again, and Harbor
// reports that as a push.
func TestSignedImageWaitsQuietlyForOlderTags(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "gd-a", group: "hq/gd"},
			spec{name: "hq-a", group: "hq", fake: true, harbor: true, webhooks: true, extra: "sweep: {interval: 20s}\n"})
		hq, gd := sites["hq-a"], sites["gd-a"]
		hq.faulty.SetProject("app", harbortest.Project{})
		gd.waitServes("app/web:1", hq.push("app/web:1", image(6*mib, 1)))
		signed := image(1<<10, 1)
		newer := hq.push("app/web:2", signed)
		gd.waitReferrers("app/web", signed.Manifest, hq.sign("app/web", signed.Manifest, "release"))
		_, err := hq.publish(&adminv1.PublishRequest{Ref: pinTag("app/web", newer)})
		must(t, err)
		hq.waitDeliveredEverywhere(pinTag("app/web", newer), newer)

		hq.linkTo(gd).Shape(64<<10, time.Millisecond)
		hq.faulty.Wipe()
		hq.waitServes(pinTag("app/web", newer), newer)
		hq.faulty.Requests()
		time.Sleep(40 * time.Second)
		must(t, hq.checkGone("app/web:2"))
		if n := len(hq.faulty.Requests()); n > 300 {
			t.Errorf("the registry got %d requests", n)
		}
		hq.waitServes("app/web:2", newer)
	})
}
