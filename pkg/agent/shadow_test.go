package agent

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// TestShadow: beside a replication rule, fanout reports what the rule does not deliver, and changes no registry. It
// delivers what it takes over, and stops when that is given back.
func TestShadow(t *testing.T) { inWorld(t, testShadow) }

func testShadow(t *testing.T) {
	a, ga, _ := serveHarbor(t)
	b, gb, _ := serveHarbor(t)
	for _, p := range []string{"app", "base"} {
		a.SetProject(p, harbortest.Project{})
	}
	a.Turn(func(k *harbortest.Knobs) { k.Open = true }) // for the pushes of the test
	a.AddRule(harbortest.Rule{Name: "to-gd", To: b, Address: gb.url, Repositories: "app/**"})
	const mode, rare = "mode: shadow\nsweep: {interval: 200ms}\n", "mode: shadow\nsweep: {interval: 1h}\n"
	// The province must see what the rule delivers without a sweep.
	sites := runTreeWith(t, map[string]*gate{"hq": ga, "hq/gd": gb}, map[string]string{"hq": mode, "hq/gd": rare}, "hq", "hq/gd")
	hq, gd := sites["hq"], sites["hq/gd"]

	for _, s := range sites {
		eventually(t, "the group can store takeovers", func() error {
			if level := s.Node.Catalog().Level(); level < catalog.AccessLevel {
				return fmt.Errorf("level %d", level)
			}
			return nil
		})
	}
	delivered := func(ref, digest string) {
		t.Helper()
		eventually(t, ref+" is at both", func() error {
			rec, _ := gd.Node.Catalog().Get(refOf(ref))
			if p := gd.refs.Pending(refOf(ref)); rec.GetTarget().GetDigest() != digest || p != nil || b.Tag(refOf(ref).Repository, refOf(ref).Tag) != digest {
				return fmt.Errorf("the catalog has %v, and the site reports %v", rec, p)
			}
			return nil
		})
	}
	delivered("app/web:1", hq.push("app/web:1"))
	a.HoldReplication(true)
	second, base := hq.push("app/web:2"), hq.push("base/os:1")
	gd.waitRefState("app/web:2", "accepted", "would deliver "+second)
	gd.waitRefState("base/os:1", "accepted", "would deliver "+base)
	if checks := gd.doctor.CheckRights(t.Context()); len(checks) != 2 || checks[0].State != "ok" || checks[1].State != "ok" {
		t.Errorf("doctor: %+v", checks)
	}
	if writes := append(changingRequests(a), changingRequests(b)...); len(writes) > 0 {
		t.Errorf("fanout sent %q", writes)
	}

	eventually(t, "a promotion says which site gets no tags", func() error { // once headquarters has reported its push
		if got := hq.preflight("base/os:1"); got != "s1: it gets no tags; this changes no registry: all its sites are in shadow mode" {
			return errors.New(got)
		}
		return nil
	})

	takeOver := func(undo bool) {
		t.Helper()
		req := &adminv1.TakeOverRequest{Rule: "to-gd", Undo: undo}
		if !undo {
			req.Sites, req.Repositories = []string{gd.Config.Site}, []string{"app/**"}
		}
		if _, err := hq.admin.TakeOver(t.Context(), req); err != nil {
			t.Fatal(err)
		}
		eventually(t, "the site knows", func() error {
			if got := gd.desired.ShadowReport().GetTakenOver(); slices.Contains(got, "to-gd") == undo {
				return fmt.Errorf("it has %q", got)
			}
			return nil
		})
	}
	takeOver(false)
	delivered("app/web:2", second)
	if got := hq.preflight("app/web:2"); got != "" {
		t.Errorf("a promotion of what is taken over says: %s", got)
	}
	gd.waitRefState("base/os:1", "accepted", "would deliver "+base)
	if b.Tag("base/os", "1") != "" || len(changingRequests(a)) > 0 {
		t.Error("fanout changed what it has not taken over")
	}
	takeOver(true)
	third := hq.push("app/web:3")
	gd.waitRefState("app/web:3", "accepted", "would deliver "+third)
	a.HoldReplication(false)
	delivered("app/web:3", third)
}

// TestShadow_OtherNames: fanout can replace the rule of a province whose Harbor has other names for images than
// headquarters, while the province's own images still come from Harbor.
func TestShadow_OtherNames(t *testing.T) { inWorld(t, testShadowOtherNames) }

func testShadowOtherNames(t *testing.T) {
	a, ga, _ := serveHarbor(t)
	b, gb, _ := serveHarbor(t)
	c, gc, _ := serveHarbor(t)
	a.SetProject("app", harbortest.Project{})
	a.Turn(func(k *harbortest.Knobs) { k.Open = true }) // for the pushes of the test
	a.AddRule(harbortest.Rule{Name: "to-gd", To: b, Address: gb.url, Repositories: "app/**", Namespace: "hq"})
	b.AddRule(harbortest.Rule{Name: "to-sz", To: c, Address: gc.url, Repositories: "hq/**", Namespace: "city"})
	gb.config = strings.TrimSuffix(gb.config, "}") + `, names: [{match: "app/**", as: "hq/**"}]}`
	gc.config = strings.TrimSuffix(gc.config, "}") + `, names: [{match: "app/**", as: "city/**"}]}`
	const mode = "mode: shadow\nsweep: {interval: 200ms}\n"
	sites := runTreeWith(t, map[string]*gate{"hq": ga, "hq/gd": gb, "hq/gd/sz": gc}, map[string]string{"hq": mode, "hq/gd": mode, "hq/gd/sz": mode},
		"hq", "hq/gd", "hq/gd/sz")
	hq, sz := sites["hq"], sites["hq/gd/sz"]
	shows := func(tag, digest string) {
		t.Helper()
		eventually(t, tag+" is in the city", func() error {
			if p := sz.refs.Pending(refOf("app/web:" + tag)); p != nil || b.Tag("hq/web", tag) != digest || c.Tag("city/web", tag) != digest {
				return fmt.Errorf("the province has %q, the city %q, and reports %v", b.Tag("hq/web", tag), c.Tag("city/web", tag), p)
			}
			return nil
		})
	}
	eventually(t, "the group can store takeovers", func() error {
		if level := sz.Node.Catalog().Level(); level < catalog.AccessLevel {
			return fmt.Errorf("level %d", level)
		}
		return nil
	})
	shows("1", hq.push("app/web:1"))
	b.HoldReplication(true)
	second := hq.push("app/web:2")
	sz.waitRefState("app/web:2", "accepted", "would deliver "+second)
	if _, err := hq.admin.TakeOver(t.Context(), &adminv1.TakeOverRequest{Rule: "to-sz@b", Sites: []string{sz.Config.Site}, Repositories: []string{"app/**"}}); err != nil {
		t.Fatal(err)
	}
	shows("2", second)
	if writes := append(changingRequests(a), changingRequests(b)...); len(writes) > 0 {
		t.Errorf("fanout sent %q to Harbors that it has not taken over", writes)
	}
}

// TestShadow_Ends: what a registry of headquarters shows after a backup was restored, and what it then lacks, is
// neither published nor deleted elsewhere, not even when the shadow mode has ended.
func TestShadow_Ends(t *testing.T) { inWorld(t, testShadowEnds) }

func testShadowEnds(t *testing.T) {
	c := newCountingRegistry(t, embeddedRegistry(t))
	m := newMaster(t, c.url, "")
	m.cfg.Mode, m.cfg.Publish.Deletes = config.ModeShadow, "propagate"
	m.start().waitReady()
	c.put(t, "app/web", "1", annotatedIndex("one"))
	gone := c.put(t, "app/api", "1", annotatedIndex("api"))
	m.waitPublished("app/web:1", "app/api:1")
	two := c.put(t, "app/web", "1", annotatedIndex("two"))
	target := func(ref, digest string) func() error {
		return func() error {
			if rec, _ := m.Node.Catalog().Get(refOf(ref)); catalog.TagDigest(rec) != digest {
				return fmt.Errorf("the catalog has %v", rec)
			}
			return nil
		}
	}
	eventually(t, "the second push is published", target("app/web:1", two))

	c.put(t, "app/web", "1", annotatedIndex("one"))
	direct := &live{t: t, reg: strings.TrimPrefix(c.direct, "http://")}
	direct.request("DELETE", "/v2/app/api/manifests/"+gone, "", nil) // a backup lacks the manifest, too
	for ref, digest := range map[string]string{"app/web:1": two, "app/api:1": gone} {
		eventually(t, ref+" is reported", func() error {
			if p := m.refs.Pending(refOf(ref)); p.GetState() != "accepted" {
				return fmt.Errorf("%v", p)
			}
			return target(ref, digest)()
		})
	}
	m.stop()
	m.cfg.Mode = ""
	m.start()
	for ref, digest := range map[string]string{"app/web:1": two, "app/api:1": gone} {
		eventually(t, ref+" is as in the catalog", func() error {
			if shown, err := m.registry.Observe(context.Background(), refOf(ref)); err != nil || shown != digest {
				return errors.Join(fmt.Errorf("the registry shows %s", shown), err)
			}
			return target(ref, digest)()
		})
	}
	for x := range m.Node.Catalog().AllConflicts() {
		t.Errorf("conflict: %v", x)
	}
}
