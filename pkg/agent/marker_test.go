package agent

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/random"
	"github.com/google/go-containerregistry/pkg/v1/remote"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/history"
	"github.com/fanout-io/fanout/pkg/registry"
)

// TestMarker_FirstPushAfterALoss: the notification of a push is what has the agent notice that the registry was wiped. The
// push is published; the version before it is not put over it.
func TestMarker_FirstPushAfterALoss(t *testing.T) { inWorld(t, testMarkerFirstPushAfterALoss) }

func testMarkerFirstPushAfterALoss(t *testing.T) {
	hq := runTree(t, map[string]*gate{"hq": newGate(t, embeddedRegistry(t))}, "hq")["hq"]
	old := hq.push("app/web:1")
	shows := func(digest string) func() error {
		return func() error {
			if rec, _ := hq.Node.Catalog().Get(refOf("app/web:1")); rec.GetTarget().GetDigest() != digest {
				return fmt.Errorf("it has %v", rec)
			}
			return nil
		}
	}
	eventually(t, "the catalog has the first push", shows(old))
	eventually(t, "the registry has a marker", func() error {
		var known history.MarkerCounters
		if err := hq.Store.ReadValue(history.MarkerKey, &known); err != nil || known.Confirmed == 0 {
			return fmt.Errorf("%v, %v", known, err)
		}
		return nil
	})

	img, err := random.Image(4096, 1)
	must(t, err)
	ref, err := name.ParseReference(hq.reg+"/app/web:1", name.Insecure)
	must(t, err)
	digest, err := img.Digest()
	must(t, err)
	must(t, hq.Registry.DeleteTag(t.Context(), registry.MarkerRepository, registry.MarkerTag(hq.Config.Site)))
	must(t, remote.Write(ref, img, viaTestNetwork(t)))
	hq.handleEvent(t.Context(), registry.Event{
		Action: registry.ActionPush, Repository: "app/web", Tag: "1", Digest: digest.String(), Time: time.Now(),
	})
	eventually(t, "the loss is noticed", func() error {
		if hq.history.LastLoss().Losses == 0 {
			return fmt.Errorf("not yet")
		}
		return nil
	})
	eventually(t, "the catalog has the second push", shows(digest.String()))
	hq.waitServes("app/web:1", digest.String())
}

// TestMarker_PushUnderTheDeliveryAfterALoss: a registry of headquarters was wiped, and a client pushes just
// before the agent restores the tag. The push is published.
func TestMarker_PushUnderTheDeliveryAfterALoss(t *testing.T) {
	inWorld(t, testMarkerPushUnderTheDeliveryAfterALoss)
}

func testMarkerPushUnderTheDeliveryAfterALoss(t *testing.T) {
	before, after := newCountingRegistry(t, embeddedRegistry(t)), newCountingRegistry(t, embeddedRegistry(t))
	s := newSwitchable(t, before)
	g := newGate(t, s.url)
	m := newMaster(t, g.url, "")
	m.cfg.Sweep.Interval = time.Hour
	m.start().waitReady()
	const ref = "app/web:1"
	push := func(c *countingRegistry, text string) string {
		digest := c.put(t, "app/web", "1", annotatedIndex(text))
		m.handleEvent(t.Context(), registry.Event{Action: registry.ActionPush, Repository: "app/web", Tag: "1",
			Digest: digest, Time: time.Now()})
		return digest
	}
	push(before, "first")
	m.waitPublished(ref)
	m.waitMarker()

	var second atomic.Value
	once := sync.OnceFunc(func() { second.Store(push(after, "second")) })
	g.refuseRequests(func(r *http.Request) bool {
		if r.Method == http.MethodPut && r.URL.Path == "/v2/app/web/manifests/1" {
			once()
		}
		return false
	})
	m.waitMarkerRaised()
	s.use(t, after)
	m.queue.Add(queue.Key{Repository: "app/web", Tag: "1"})
	eventually(t, "the push is published", func() error {
		if rec, _ := m.Node.Catalog().Get(refOf(ref)); rec.GetTarget().GetDigest() != second.Load() {
			return fmt.Errorf("%v was pushed, and it has %v", second.Load(), rec)
		}
		return nil
	})
}

// The registry is wiped after the agent has checked the marker, and before it puts the next one.
func TestMarker_WipeDuringARaise(t *testing.T) { inWorld(t, testMarkerWipeDuringARaise) }

func testMarkerWipeDuringARaise(t *testing.T) {
	before, after := newCountingRegistry(t, embeddedRegistry(t)), newCountingRegistry(t, embeddedRegistry(t))
	s := newSwitchable(t, before)
	g := newGate(t, s.url)
	m := newMaster(t, g.url, "")
	m.start().waitReady()
	m.waitMarker()
	m.waitMarkerRaised()

	wipe := sync.OnceFunc(func() { s.use(t, after) })
	g.refuseRequests(func(r *http.Request) bool {
		if strings.HasPrefix(r.URL.Path, "/v2/"+registry.MarkerRepository+"/blobs/") {
			wipe()
		}
		return false
	})
	m.refs.Written.Set() // requests a raise

	until(t, "the loss is noticed", func() bool { return m.history.LastLoss().Losses == 1 })
}

// TestMarker_PushesBeforeALossIsNoticed: a registry is wiped or restored from a backup, and a user pushes
// to it before the agent has noticed. A reported push is published; one that was not reported is listed as
// a conflict.
func TestMarker_PushesBeforeALossIsNoticed(t *testing.T) {
	t.Parallel()
	for _, restored := range []bool{false, true} {
		subtestInWorld(t, fmt.Sprintf("restored=%t", restored), func(t *testing.T) {
			before, after := newCountingRegistry(t, embeddedRegistry(t)), newCountingRegistry(t, embeddedRegistry(t))
			s := newSwitchable(t, before)
			m := newMaster(t, s.url, "")
			m.cfg.Sweep.Interval = time.Hour
			m.start().waitReady()
			const known, unreported, added = "app/web:known", "app/web:unreported", "app/new:1"
			push := func(c *countingRegistry, id, text string, reported bool) string {
				digest := c.put(t, refOf(id).Repository, refOf(id).Tag, annotatedIndex(text))
				if reported {
					m.handleEvent(t.Context(), registry.Event{
						Action: registry.ActionPush, Repository: refOf(id).Repository, Tag: refOf(id).Tag, Digest: digest, Time: time.Now(),
					})
				}
				return digest
			}
			push(before, known, "first", true)
			old := push(before, unreported, "first", true)
			m.waitPublished(known, unreported)
			m.waitMarker()
			if restored {
				push(before, known, "second", true)
				push(after, known, "first", false)
			}

			m.waitMarkerRaised()
			s.use(t, after)
			push(after, unreported, "other", false)
			want := map[string]string{known: push(after, known, "third", true),
				added: push(after, added, "new", true), unreported: old}
			until(t, "the loss is noticed", func() bool { return m.history.LastLoss().Losses == 1 })
			for id, digest := range want {
				eventually(t, id+" is published", func() error {
					rec, _ := m.Node.Catalog().Get(refOf(id))
					if got := rec.GetTarget().GetDigest(); got != digest {
						return fmt.Errorf("%s, want %s", got, digest)
					}
					return nil
				})
			}
			until(t, "the push that was not reported is listed", func() bool {
				conflicts := slices.Collect(m.Node.Catalog().Conflicts(refOf(unreported)))
				return len(conflicts) == 1
			})
		})
	}
}
