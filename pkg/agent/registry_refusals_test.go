package agent

import (
	"fmt"
	"net/http"
	"path"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// errorAnswer is an error response of a registry, with the words that must be reported for it.
type errorAnswer struct {
	name  string
	fault harbortest.Fault
	words []string
}

// refusals returns the errors with which a registry may respond to a step of a delivery.
func refusals() []errorAnswer {
	var all []errorAnswer
	for _, f := range []harbortest.Fault{
		{Status: 401, Code: "UNAUTHORIZED", Message: "the robot has expired"},
		{Status: 403, Code: "DENIED", Message: "the policy forbids it"},
		{Status: 404, Code: "NAME_UNKNOWN", Message: "no such place"},
		{Status: 413, Code: "SIZE_INVALID", Message: "more than the proxy takes"},
		{Status: 429, Code: "TOOMANYREQUESTS", Message: "slow down", RetryAfter: "4"},
		{Status: 500, Code: "UNKNOWN", Message: "the database is down"},
	} {
		all = append(all, errorAnswer{fmt.Sprint(f.Status), f, []string{fmt.Sprint(f.Status), f.Code, f.Message}})
	}
	all[4].words = append(all[4].words, "retry after 4s")
	return append(all, errorAnswer{"hang", harbortest.Fault{Hang: true}, []string{"the registry hangs"}})
}

// strikes records when a fault occurred.
type strikes struct {
	mu sync.Mutex
	at []time.Time
}

func (s *strikes) noting(match func(*http.Request) bool) func(*http.Request) bool {
	return func(r *http.Request) bool {
		if !match(r) {
			return false
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		s.at = append(s.at, time.Now())
		return true
	}
}

// again waits for a request that came at least d after the first one.
func (s *strikes) again(t *testing.T, d time.Duration) []time.Time {
	t.Helper()
	var at []time.Time
	eventually(t, "a second attempt", func() error {
		s.mu.Lock()
		defer s.mu.Unlock()
		if at = s.at; len(at) < 2 || at[len(at)-1].Sub(at[0]) < d {
			return fmt.Errorf("%d requests", len(at))
		}
		return nil
	})
	return at
}

// TestRefusalsByPlace: the registry of a province refuses each step of a delivery with each error: reads,
// uploads, manifests.
func TestRefusalsByPlace(t *testing.T) {
	t.Parallel()
	for _, p := range []struct {
		name, path string
		methods    []string
	}{
		{"read", "", []string{http.MethodHead, http.MethodGet}},
		{"upload", "", []string{http.MethodPost}},
		{"bytes", "blobs/uploads/", []string{http.MethodPatch, http.MethodPut}},
		{"manifest", "manifests/", []string{http.MethodPut}},
	} {
		t.Run(p.name, func(t *testing.T) {
			inWorld(t, func(t *testing.T) { testRefusalsAt(t, p.name, p.path, p.methods) })
		})
	}
}

func testRefusalsAt(t *testing.T, place, path string, methods []string) {
	sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd", fake: true})
	hq, gd := sites["hq-a"], sites["gd-a"]
	for _, r := range refusals() {
		if place == "read" && r.name == "404" {
			continue // to a read, this says that the tag does not exist yet
		}
		repo := place + "-" + r.name
		ref, fault, seen := repo+"/app:1", r.fault, &strikes{}
		fault.Match = seen.noting(func(r *http.Request) bool {
			return slices.Contains(methods, r.Method) && strings.Contains(r.URL.Path, "/v2/"+repo+"/app/"+path)
		})
		remove := sync.OnceFunc(gd.faulty.AddFault(fault))
		t.Cleanup(remove)
		digest := hq.push(ref, image(4<<10, 1))
		begin := time.Now()
		gd.waitServes(repo+"/other:1", hq.push(repo+"/other:1", image(1<<10, 1)))
		if took := time.Since(begin); took > 20*time.Second {
			t.Errorf("%s: another repository's image was held up for %s", r.name, took)
		}
		hq.waitRefStatus(ref, gd.name, failsWith(r.words...))
		hq.waitSiteState(gd.name, "degraded", append([]string{ref + ": "}, r.words...)...)
		if fault.RetryAfter != "" {
			seen.again(t, 4*time.Second)
			gd.requireRetryPause(ref, 4*time.Second)
		}
		remove()
		gd.waitServes(ref, digest)
		hq.waitSiteState(gd.name, "synced")
	}
}

// TestRefusalsOnListing: the registry of headquarters refuses to list its repositories, or the tags of one,
// with each error.
func TestRefusalsOnListing(t *testing.T) {
	t.Parallel()
	for place, path := range map[string]string{"repositories": "/v2/_catalog", "tags": "/v2/app/a/tags/list"} {
		t.Run(place, func(t *testing.T) { inWorld(t, func(t *testing.T) { testRefusalsOnListing(t, place, path) }) })
	}
}

func testRefusalsOnListing(t *testing.T, place, path string) {
	sites := start(t, spec{name: "hq-a", group: "hq", fake: true, extra: "sweep: {interval: 1s}\n"},
		spec{name: "gd-a", group: "hq/gd"})
	hq, gd := sites["hq-a"], sites["gd-a"]
	gd.waitServes("app/a:first", hq.push("app/a:first", image(1<<10, 1)))
	for _, r := range refusals() {
		if place == "tags" && r.name == "404" {
			continue // which says that it has no tags left
		}
		fault, seen := r.fault, &strikes{}
		fault.Match = seen.noting(harbortest.On(http.MethodGet, path))
		remove := sync.OnceFunc(hq.faulty.AddFault(fault))
		t.Cleanup(remove)
		digest := hq.push("app/a:"+r.name, image(1<<10, 1))
		hq.waitSiteState("hq-a", "degraded", append([]string{"sweep: ", "next attempt"}, r.words...)...)
		if place == "tags" { // the next repositories are still checked
			gd.waitServes("app/b:"+r.name, hq.push("app/b:"+r.name, image(1<<10, 1)))
		}
		if fault.RetryAfter != "" && place == "repositories" {
			at := seen.again(t, 4*time.Second)
			for i := range at[1:] {
				if gap := at[i+1].Sub(at[i]); gap > 500*time.Millisecond && gap < 4*time.Second {
					t.Errorf("asked again after %s, in spite of Retry-After: 4s", gap)
				}
			}
		}
		remove()
		gd.waitServes("app/a:"+r.name, digest)
		hq.waitSiteState("hq-a", "synced")
	}
}

// A repository hangs with more tags than there are workers.
func TestHangingRepositoryHoldsUpNoOther(t *testing.T) {
	inWorld(t, testHangingRepositoryHoldsUpNoOther)
}

func testHangingRepositoryHoldsUpNoOther(t *testing.T) {
	all := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd", fake: true})
	hq, gd, img := all["hq-a"], all["gd-a"], image(1<<10, 1)
	remove := gd.faulty.AddFault(harbortest.Fault{Match: harbortest.On("", "/v2/app/hangs/"), Hang: true})
	for i := range 40 {
		hq.push(fmt.Sprint("app/hangs:", i), img)
	}
	began := time.Now()
	gd.waitServes("app/other:1", hq.push("app/other:1", image(1<<10, 1)))
	if took := time.Since(began); took > 5*time.Second {
		t.Errorf("another repository's image was held up for %s", took)
	}
	remove()
	hq.waitSiteState("gd-a", "synced")
	gd.waitServes("app/hangs:39", img.Manifest.Digest)
}

// A registry has lost a layer, which the next image contains, too. The agent doesn't know that until the registry rejects
// the manifest. Then it asks for all blobs of the image, and sends exactly those that are missing.
func TestRegistryThatForgotABlob(t *testing.T) { inWorld(t, testRegistryThatForgotABlob) }

func testRegistryThatForgotABlob(t *testing.T) {
	all := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd", fake: true})
	hq, gd, base := all["hq-a"], all["gd-a"], registrytest.Bytes(0, 256<<10)
	deliver := func(n uint64, manifests, blobs int) {
		t.Helper()
		gd.faulty.Requests()
		ref, puts := fmt.Sprint("app/web:", n), map[string]int{}
		gd.waitServes(ref, hq.push(ref, registrytest.NewImage(n, base, registrytest.Bytes(n, 1<<10))))
		for _, r := range gd.faulty.Requests() {
			if r.Method == http.MethodPut {
				puts[path.Dir(r.Path)]++
			}
		}
		if puts["/v2/app/web/manifests"] != manifests || puts["/v2/app/web/blobs/uploads"] != blobs {
			t.Errorf("%s: %v were put, want %d manifests and %d blobs", ref, puts, manifests, blobs)
		}
	}
	deliver(1, 1, 3)
	gd.faulty.RemoveBlob("app/web", registry.DigestOf(base))
	carried := startLinkMeter(t, hq.linkTo(gd))
	deliver(2, 2, 3) // the manifest is refused, and repeated
	carried(0, int64(len(base)))

	// The errors of some registries name no blob, which makes no difference.
	gd.faulty.AddFault(harbortest.Fault{Match: harbortest.On("PUT", "/v2/app/web/manifests/"), Times: 1,
		Status: http.StatusBadRequest, Code: "MANIFEST_BLOB_UNKNOWN", Message: "blob unknown to registry"})
	deliver(3, 2, 2)
}
