package agent

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
)

// pushBacklog pushes images to five repositories while a site is cut off, and returns their digests by ref.
func pushBacklog(hq, to *site, images, size int) map[string]string {
	link, digests := hq.linkTo(to), map[string]string{}
	link.Cut()
	defer link.Heal()
	for n := range images {
		ref := fmt.Sprintf("app/web%d:1.%d", n%5, n/5)
		digests[ref] = hq.push(ref, image(size, 1))
	}
	time.Sleep(time.Minute)
	return digests
}

// The allowance of a rate limit finishes images, and the registry gets few requests after it has said to wait.
func TestRateLimitedRegistry(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		const images, allowance = 40, 60
		sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd", fake: true})
		hq, gd := sites["hq-a"], sites["gd-a"]
		digests := pushBacklog(hq, gd, images, 1<<10)
		var mu sync.Mutex
		var window time.Time
		var used, requests, refused int
		gd.faulty.AddFault(harbortest.Fault{Status: http.StatusTooManyRequests, RetryAfter: "5", Match: func(*http.Request) bool {
			mu.Lock()
			defer mu.Unlock()
			if time.Since(window) >= 5*time.Second {
				window, used = time.Now(), 0
			}
			if used, requests = used+1, requests+1; used > allowance {
				refused++
			}
			return used > allowance
		}})
		for ref, digest := range digests {
			repo, tag, _ := strings.Cut(ref, ":")
			until(t, ref+" arrives", func() bool { return gd.faulty.Tag(repo, tag) == digest })
		}
		mu.Lock()
		defer mu.Unlock()
		if requests > 20*images || refused == 0 || refused > requests/4 {
			t.Errorf("%d images took %d requests, of which %d were refused", images, requests, refused)
		}
	})
}

// While a registry takes nothing, a backlog that is larger than the spool costs no bytes and few requests.
func TestBlockedRegistryCostsNothing(t *testing.T) {
	t.Parallel()
	commit := harbortest.On(http.MethodPut, "/blobs/uploads/")
	for name, fault := range map[string]harbortest.Fault{
		"quota":     {Match: commit, Status: 403, Code: "DENIED", Message: "it will exceed the configured upper limit"},
		"full":      {Match: commit, Status: 500, Code: "UNKNOWN", Message: "no space left on device"},
		"read-only": {Match: harbortest.On(http.MethodPost, "/v2/"), Status: 403, Code: "DENIED", Message: "The system is in read only mode."},
		"storage":   {Match: commit, Status: 503, Code: "UNAVAILABLE", Message: "the storage does not answer"},
		"proxy":     {Match: commit, Status: 504},
		"down":      {Match: harbortest.On("", "/v2/"), Status: 503, Code: "UNAVAILABLE", Message: "in maintenance"},
	} {
		subtestInWorld(t, name, func(t *testing.T) {
			const images = 30
			sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd", fake: true,
				extra: "sweep: {interval: 1h}\n", edit: func(c *config.Config, _ *env.Env) { c.Limits.Spool = 2 * mib }})
			hq, gd := sites["hq-a"], sites["gd-a"]
			link, digests := hq.linkTo(gd), pushBacklog(hq, gd, images, 128<<10)
			var attempts atomic.Int64
			gd.faulty.AddFault(harbortest.Fault{Match: func(r *http.Request) bool {
				if r.Method == http.MethodHead && strings.Contains(r.URL.Path, "/manifests/1.") {
					attempts.Add(1)
				}
				return false
			}})
			repair := gd.faulty.AddFault(fault)
			time.Sleep(3 * time.Minute)
			before := link.Forward.Bytes()
			attempts.Store(0)
			time.Sleep(5 * time.Minute)
			probes := int64(42)                       // every second pause lasts at least 15 seconds
			if name == "storage" || name == "proxy" { // it may fail in one repository only, so each ref keeps its own backoff
				probes = 4 * images
			}
			if n := link.Forward.Bytes() - before; n > chatter || attempts.Load() > probes {
				t.Errorf("five minutes cost %d bytes and %d attempts", n, attempts.Load())
			}
			hq.waitRefStatus("app/web4:1.5", "gd-a", inState("failed"))
			repair()
			time.Sleep(queue.BackoffMax)
			for ref, digest := range digests {
				gd.waitServes(ref, digest)
			}
		})
	}
}

// A registry that finishes each upload after its proxy has answered 504 is not blocked.
func TestUploadsFinishAfterTheProxyHasGivenUp(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd", fake: true})
		hq, gd := sites["hq-a"], sites["gd-a"]
		const passed = "X-Passed-The-Proxy"
		commit := harbortest.On(http.MethodPut, "/blobs/uploads/")
		gd.faulty.AddFault(harbortest.Fault{Status: http.StatusGatewayTimeout, Match: func(r *http.Request) bool {
			if !commit(r) || r.Header.Get(passed) != "" {
				return false
			}
			r.Header.Set(passed, "yes")
			gd.faulty.ServeHTTP(httptest.NewRecorder(), r)
			return true
		}})
		gd.waitServes("app/web:1", hq.push("app/web:1", image(1<<10, 3)))
	})
}
