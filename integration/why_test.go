package integration

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/view"
)

// TestWhy: headquarters reports, hop by hop, what keeps an image from a city: while the city runs, while it
// is down, and when the cause is gone.
func TestWhy(t *testing.T) {
	t.Parallel()
	hq, _, sz, harbor := whyFabric(t)

	w := hq.waitWhy("team/app:1", "sz-a", func(w view.Why) bool { return w.Cause == "quota" && w.Hops[len(w.Hops)-1].Live })
	if len(w.Hops) != 3 || w.Hops[0].State != "delivered" || w.Hops[1].Site != "gd-a" || w.Hops[1].State != "delivered" {
		t.Errorf("the way: %+v", w.Hops)
	}
	if last := w.Hops[len(w.Hops)-1]; last.State != "failed" || last.Status != 403 || last.Code != "DENIED" || last.Message == "" || last.Attempts == 0 {
		t.Errorf("the city's hop: %+v", last)
	}
	if !strings.Contains(w.Answer, "the quota of project team is used up") || !strings.Contains(w.Mend, "raise the quota of project team") {
		t.Errorf("the answer: %q, %q", w.Answer, w.Mend)
	}
	// A completed delivery is reported with its bytes and its source.
	w = hq.waitWhy("team/app:1", "gd-a", func(w view.Why) bool { return w.State == "delivered" && w.Hops[len(w.Hops)-1].Receipt != nil })
	if r := w.Hops[len(w.Hops)-1].Receipt; r.Bytes < 64<<10 || !slices.Equal(r.Sources, []string{"hq-a"}) {
		t.Errorf("the receipt: %+v", r)
	}
	if _, errs, code := hq.ctlWithStderr("why", "team/app:1", "sz-b"); code != 1 || !strings.Contains(string(errs), "similar names: sz-a") {
		t.Errorf("of a site that is not there: exit %d: %s", code, errs)
	}
	inTransit(t, hq)

	sz.kill()
	w = hq.waitWhy("app/web:1", "sz-a", causedBy("unreachable"))
	if !strings.Contains(w.Mend, "start the agent") {
		t.Errorf("of a dead city: %+v", w)
	}
	harbor.SetProject("team", harbortest.Project{})
	sz.start()
	hq.waitWhy("team/app:1", "sz-a", func(w view.Why) bool { return w.State == "delivered" && w.Cause == "" })
}

// inTransit: for an image in transfer, why and top report the source and what is left.
func inTransit(t *testing.T, hq *site) {
	t.Helper()
	hq.link.throttle(256 << 10)
	push(t, hq, "app/big:1", image(t, 4<<20, 1))
	w := hq.waitWhy("app/big:1", "gd-a", func(w view.Why) bool { return w.State == "delivering" && w.Hops[len(w.Hops)-1].Rate > 0 })
	if last := w.Hops[len(w.Hops)-1]; !last.Live || last.Source != "hq-a" || last.BytesTotal < 4<<20 || last.BytesLeft == 0 || !strings.Contains(w.Answer, " comes from hq-a at ") {
		t.Errorf("image in transfer: %+v", w)
	}
	top, err := ctlTextAndJSON[view.Top](hq, "top")
	if err != nil {
		t.Fatal(err)
	}
	if !slices.ContainsFunc(top.Links, func(l view.Link) bool { return l.From == "hq" && l.To == "hq/gd" && l.BytesLeft > 0 }) || len(top.Absent) != 0 {
		t.Errorf("top: %+v", top)
	}
	hq.link.unthrottle()
}

// TestProvinceWithoutHeadquarters: while headquarters is unreachable, a province's own agent still reports
// and follows what is in the province and below it, with fanoutctl and on its page.
func TestProvinceWithoutHeadquarters(t *testing.T) {
	t.Parallel()
	hq, gd, sz, _ := whyFabric(t)
	gd.waitWhy("team/app:1", "sz-a", causedBy("quota"))
	hq.kill()

	var tree view.Tree
	ofTheProvince := func() error {
		if len(tree.Groups) != 2 || tree.Groups[0].Group != "hq/gd" || tree.Groups[1].Group != "hq/gd/sz" {
			return fmt.Errorf("the groups: %+v", tree.Groups)
		}
		if g := tree.Groups[0]; g.State != "degraded" || !strings.HasPrefix(g.Reason, "not attached to a parent: "+hq.advertised()+": ") {
			return fmt.Errorf("the province is %s: %s", g.State, g.Reason)
		}
		if m := tree.Groups[1].Members[0]; m.Site != "sz-a" || m.State != "degraded" || !strings.Contains(m.Reason, "quota") && !strings.Contains(m.Reason, "DENIED") {
			return fmt.Errorf("the city is %s: %s", m.State, m.Reason)
		}
		return nil
	}
	eventually(t, "the province's tree", func() (err error) {
		if tree, err = ctlTextAndJSON[view.Tree](gd, "tree"); err != nil {
			return err
		}
		return ofTheProvince()
	})
	eventually(t, "the province's page", func() error {
		tree = view.Tree{}
		if _, err := gd.getDocument(&tree, "tree"); err != nil {
			return err
		}
		return ofTheProvince()
	})

	w := gd.waitWhy("team/app:1", "sz-a", causedBy("quota"))
	if len(w.Hops) != 2 || w.Hops[0].DetachedSince == nil || !slices.ContainsFunc(w.Notes, func(n string) bool { return strings.Contains(n, "attached to no parent since") }) {
		t.Errorf("why: %+v", w)
	}
	if w = gd.waitWhy("app/web:1", "gd-a", func(view.Why) bool { return true }); w.State != "delivered" {
		t.Errorf("of what is here: %+v", w)
	}
	eventually(t, "where, between two attempts", func() error {
		states := map[string]string{}
		for _, s := range gd.where("team/app:1") {
			states[s.Site] = s.State
		}
		if len(states) != 2 || states["gd-a"] != "delivered" || states["sz-a"] != "failed" {
			return fmt.Errorf("it says %v", states)
		}
		return nil
	})
	if out, code := gd.ctl("events"); code != 0 || !strings.Contains(string(out), "team/app:1") {
		t.Errorf("events: exit %d: %s", code, out)
	}

	// The city can't know this, because its own connection to its parent works.
	eventually(t, "the city's tree says what it can't know", func() error {
		city, err := ctlTextAndJSON[view.Tree](sz, "tree")
		if err != nil {
			return err
		}
		if c := city.CutOff; c == nil || c.Group != "hq/gd" || c.Since == nil || city.Groups[0].Group != "hq/gd/sz" {
			return fmt.Errorf("cut off: %+v", c)
		}
		return checkContains(sz.mustCtl("tree"), "hq/gd is not attached to a parent since ")
	})
	if at, err := ctlTextAndJSON[view.Where](sz, "where", "app/web:1"); err != nil || at.CutOff == nil {
		t.Errorf("where, in the city: %v, %+v", err, at.CutOff)
	}
	w = sz.waitWhy("app/web:1", "sz-a", func(w view.Why) bool { return w.State == "delivered" })
	if err := checkContains(strings.Join(w.Notes, " "), "hq/gd is attached to no parent since "); err != nil {
		t.Errorf("why, in the city: %v", err)
	}
	if doctor, _ := sz.doctor(); doctor["sz-a"]["parent"].State != "warn" {
		t.Errorf("doctor, in the city: %+v", doctor["sz-a"]["parent"])
	}
	sees(t, "the city's page says so", sz.watchEvents("feed=tree"), `"!limits":{"cutOff":{"group":"hq/gd"`)

	frames := gd.watchEvents("feed=tree&feed=where:team/app:1")
	sees(t, "the page shows the city's problem", frames, "sz-a", "failed")
	sz.kill()
	sees(t, "the page follows", frames, "sz-a", "unreachable")
}
