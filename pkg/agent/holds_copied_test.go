package agent

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/sweep"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
)

// TestHoldsCopied: a rule of Harbor copies the holds of a site to another one. Both sites remove them when nothing needs
// them any more: the first although its repositories went back to Harbor, the other one since fanout delivers there now.
func TestHoldsCopied(t *testing.T) { inWorld(t, testHoldsCopied) }

func testHoldsCopied(t *testing.T) {
	b, gb, _ := serveHarbor(t)
	c, gc, _ := serveHarbor(t)
	b.AddRule(harbortest.Rule{Name: "to-sz", To: c, Address: gc.url, Repositories: "app/**"})
	const mode = "mode: shadow\nsweep: {interval: 1h}\n"
	sites := runTreeWith(t, map[string]*gate{"hq/gd": gb, "hq/gd/sz": gc}, map[string]string{"hq/gd": mode, "hq/gd/sz": mode}, "hq", "hq/gd", "hq/gd/sz")
	hq, gd, sz := sites["hq"], sites["hq/gd"], sites["hq/gd/sz"]
	for _, s := range sites {
		eventually(t, "the group can store takeovers", func() error {
			if level := s.Node.Catalog().Level(); level < catalog.AccessLevel {
				return fmt.Errorf("level %d", level)
			}
			return nil
		})
		<-s.Checks.FirstSweep()
	}
	takeOver := func(s *live, undo bool) {
		t.Helper()
		req := &adminv1.TakeOverRequest{Rule: "to " + s.Config.Site, Undo: undo}
		if !undo {
			req.Sites, req.Repositories = []string{s.Config.Site}, []string{"app/**"}
		}
		if _, err := hq.admin.TakeOver(t.Context(), req); err != nil {
			t.Fatal(err)
		}
		eventually(t, "the site knows", func() error {
			if got := s.desired.ShadowReport().GetTakenOver(); slices.Contains(got, req.GetRule()) == undo {
				return fmt.Errorf("it has %q", got)
			}
			return nil
		})
	}
	tags := func(name, tag, inB, inC string) {
		t.Helper()
		eventually(t, name, func() error {
			if b, c := b.Tag("app/web", tag), c.Tag("app/web", tag); b != inB || c != inC {
				return fmt.Errorf("the province has %q, and the city %q", b, c)
			}
			return nil
		})
	}
	sweepers := []*sweep.Sweeper{gd.secondSweeper(), sz.secondSweeper()}
	sweep := func() {
		t.Helper()
		for range 2 { // the first one may only note the hold
			for _, sweeper := range sweepers {
				must(t, sweeper.Sweep(t.Context(), true))
			}
		}
	}

	takeOver(gd, false)
	first := hq.push("app/web:1")
	hold := local.HoldTag(first)
	tags("fanout delivers to one, and Harbor to the other", "1", first, first)
	_, rec := hq.desired.Record(refOf("app/web:1"))
	if _, err := hq.publisher.Unpublish(t.Context(), refOf("app/web:1"), rec, "", "user/li"); err != nil {
		t.Fatal(err)
	}
	tags("Harbor copies the hold", hold, first, first)
	c.SetTag("app/web", "1", "") // as Harbor does later

	b.HoldReplication(true)
	takeOver(sz, false)
	takeOver(gd, true)
	changingRequests(b)
	sweep()
	if b.Tag("app/web", hold) != first || c.Tag("app/web", hold) != first {
		t.Error("a hold is gone, and the deletion can still be undone")
	}
	second := hq.push("app/web:1")
	tags("fanout delivers only to the other", "1", "", second)
	sweep()
	tags("the holds are gone", hold, "", "")
	if writes := changingRequests(b); len(writes) != 1 || !strings.Contains(writes[0], hold) {
		t.Errorf("in the registry of the province, fanout changed %q", writes)
	}
}

// TestHoldsCopied_Headquarters: a registry of headquarters gets a hold from elsewhere. It is removed, unless another fabric
// also publishes from the registry and may need it.
func TestHoldsCopied_Headquarters(t *testing.T) { inWorld(t, testHoldsCopiedHeadquarters) }

func testHoldsCopiedHeadquarters(t *testing.T) {
	c := newCountingRegistry(t, embeddedRegistry(t))
	m := newMaster(t, c.direct, "")
	m.cfg.Sweep.Interval = time.Hour
	m.start().waitReady()
	<-m.Checks.FirstSweep()
	c.put(t, "app/web", "1", annotatedIndex("one"))
	m.queue.Add(queue.Key{Repository: "app/web", Tag: "1"})
	m.waitPublished("app/web:1")
	shown := func(repo, tag string) string {
		t.Helper()
		digest, err := m.registry.Observe(t.Context(), catalog.Ref{Repository: repo, Tag: tag})
		must(t, err)
		return digest
	}
	eventually(t, "the registry has a marker", func() error {
		if shown(registry.MarkerRepository, registry.MarkerTag("hq-a")) == "" {
			return errors.New("none")
		}
		return nil
	})
	held := c.put(t, "app/web", "", annotatedIndex("old"))
	hold := local.HoldTag(held)
	c.put(t, "app/web", hold, annotatedIndex("old"))
	other := registry.MarkerTag("a site of another fabric")
	c.put(t, registry.MarkerRepository, other, annotatedIndex("marker"))
	sweeper := m.secondSweeper()
	for _, want := range []string{held, ""} {
		for range 2 { // the first sweep only notes it
			must(t, sweeper.Sweep(t.Context(), true))
		}
		if got := shown("app/web", hold); got != want {
			t.Errorf("the hold shows %q, want %q", got, want)
		}
		if want != "" {
			must(t, m.Registry.DeleteTag(t.Context(), registry.MarkerRepository, other))
		}
	}
}
