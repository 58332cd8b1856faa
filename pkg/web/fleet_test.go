package web_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/testing/browser"
	"github.com/fanout-io/fanout/pkg/web"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// fleet has headquarters, 30 provinces and 300 cities with one site each. An upgrade and a rollout are under way, and
// the city c09-02 is silent.
func fleet() *fabric {
	f, rollout := newFabric(), aRollout()
	rollout.Phase, rollout.Waves[1].Phase, rollout.Groups = "running", "running", nil
	f.rollouts = append(f.rollouts, rollout)
	odd := map[string]string{"c09-02": "unreachable", "c04-05": "degraded", "c01-03": "syncing", "c01-07": "behind"}
	add := func(path, site, version string, wave uint32, phase string, labels map[string]string) {
		m := member(site, "synced")
		if state := odd[site]; state != "" {
			m = member(site, state)
		}
		g := group(path, m)
		m.Version, g.Labels, g.Answers = version, labels, m.GetState() != "unreachable"
		if !g.Answers {
			m.Revision, m.LastContact = 809, timestamppb.New(time.Now().Add(-3*time.Hour))
			m.Reason, g.Reason = "", ""
		}
		m.Lag = g.GetRevision() - m.GetRevision()
		f.tree.Groups = append(f.tree.Groups, g)
		rollout.Groups = append(rollout.Groups, &catalogv1.RolloutGroup{Group: path, Wave: wave, Phase: phase})
	}
	add("hq", "hq-a", "0.10.0", 0, "succeeded", nil)
	phases := []string{"succeeded", "succeeded", "succeeded", "running", "staged", "staged"}
	versions := []string{"0.9.0", "0.10.0-dev", "0.10.0", "0.10.0", "0.10.0"}
	for p := 1; p <= 30; p++ {
		path, area := fmt.Sprintf("hq/province-%02d", p), []string{"north", "south", "west"}[p%3]
		add(path, fmt.Sprintf("p%02d-a", p), "0.10.0", 1, phases[p%6], map[string]string{"tier": "province", "area": area})
		for c := 1; c <= 10; c++ {
			add(fmt.Sprintf("%s/city-%02d", path, c), fmt.Sprintf("c%02d-%02d", p, c), versions[c%5], 2, "staged",
				map[string]string{"tier": "city", "area": area})
		}
	}
	repositories := []string{"shop/web", "shop/api", "shop/search", "base/os", "base/jdk", "pay/gateway"}
	for i := range 30 {
		f.images = append(f.images, &adminv1.ImagesResponse{
			Ref: fmt.Sprintf("%s:2.%d.0", repositories[i%6], i/6), Digest: "sha256:" + strings.Repeat(fmt.Sprintf("3f%02x", i), 16),
			Size: 19 << 20, Revision: uint64(780 + i), Delivered: 330, Sites: 331, PublishedBy: "webhook", Origin: "hq-a",
			PublishedAt: timestamppb.New(time.Now().Add(time.Duration(i-30) * time.Hour)),
		})
	}
	return f
}

func hasCount(selector string, n int) string {
	return fmt.Sprintf(`document.querySelectorAll(%q).length === %d`, selector, n)
}

// fleetPages audits the pages of 331 groups, wide and narrow, in both languages.
func fleetPages(t *testing.T, b *browser.Browser) {
	srv := serve(t, web.Config{Fabric: fleet()})
	const bars = `[...document.querySelectorAll('.bar')].map((x) => x.querySelector('.is-succeeded')?.getAttribute('width')).join()` +
		` === '100.00%,50.00%,'`
	for _, v := range []browser.View{
		{Width: 1440, Height: 900, Language: "en"}, {Width: 1440, Height: 900, Language: "zh-CN", Dark: true},
		{Width: 390, Height: 1100, Language: "en", Dark: true}, {Width: 390, Height: 1100, Language: "zh-CN"},
	} {
		p := b.Open(t, srv.URL+"/", v)
		for _, at := range []struct{ name, hash, click, shown string }{
			{"front", "/", "", bars + " && " + hasCount(".needs", 1)},
			{"filter", "/sites?label=area%3Dnorth&version=0.9.0&sort=-site", "#filter-label summary", hasCount("tbody tr", 20)},
			{"sites", "/sites", "", hasCount("tbody tr", 331)},
			{"silent", "/site/c09-02", "", pageSays("809") + " && " + hasCount("main [role=status]", 0)},
			{"rollout", "/rollout/k3x9q2mzpa", "", bars},
			{"images", "/images", `[data-key="shop/api"]`, hasCount(".repository", 6) + " && " + hasCount("tbody tr", 5)},
		} {
			p.Go(t, at.hash)
			if at.click != "" {
				p.Click(t, at.click)
			}
			p.Wait(t, waitTimeout, at.name, at.shown)
			name := fmt.Sprintf("fleet-%s-%d-%s", at.name, v.Width, v.Language)
			for _, w := range append(p.Audit(t), p.Wrong()...) {
				t.Errorf("%s: %s", name, w)
			}
			if *pictures != "" {
				if err := os.WriteFile(filepath.Join(*pictures, name+".png"), p.Screenshot(t), 0o644); err != nil {
					t.Fatal(err)
				}
			}
		}
		p.Close()
	}
}

// filterSites uses the table of sites while a site changes, and loads its address again.
func filterSites(t *testing.T, b *browser.Browser) {
	f := fleet()
	p := b.Open(t, serve(t, web.Config{Fabric: f}).URL+"/#/sites", browser.View{Width: 1440, Height: 900})
	defer p.Close()
	waitRows := func(what string, n int, first string) {
		t.Helper()
		p.Wait(t, waitTimeout, what, hasCount("tbody tr", n)+fmt.Sprintf(` && document.querySelector('td').innerText === %q`, first))
	}
	waitRows("problems come first", 331, "c09-02")
	p.Click(t, "#filter-version summary")
	p.Click(t, `[data-key="version 0.9.0"]`)
	waitRows("one version", 60, "c04-05")

	const oddLabel = "a&b #?% <i>北"
	f.change(func() {
		hq := f.tree.Groups[0]
		hq.Members[0].Version, hq.Labels = "0.9.0", map[string]string{"note": oddLabel}
	})
	waitRows("the table follows", 61, "c04-05")
	p.Wait(t, waitTimeout, "the menu keeps the focus", hasCount(".menu[open] input:checked:focus", 1))
	p.Click(t, `[data-key="sort site"]`)
	waitRows("by name", 61, "c01-05")
	p.Wait(t, waitTimeout, "the menu is closed", hasCount(".menu[open]", 0))
	p.Click(t, `[data-key="sort site"]`)
	waitRows("in reverse", 61, "hq-a")
	p.Click(t, "tbody tr:first-child .tag")
	p.Click(t, "#search")
	p.Key(t, "hq")
	waitRows("one label", 1, "hq-a")

	p.Eval(t, `void (window.old = true, setTimeout(() => location.reload()))`)
	p.Wait(t, waitTimeout, "the address has the filters", `!window.old && document.querySelector('#search')?.value === 'hq' && `+
		hasCount(".chosen .chip", 2)+" && "+pageSays(oddLabel, "1 of 331 sites"))
	p.Click(t, "#clear")
	waitRows("the order stays", 331, "p30-a")

	p.Go(t, "/")
	p.Click(t, "#tree-search")
	p.Key(t, "area=west 0.9")
	p.Wait(t, waitTimeout, "the tree finds labels and versions", hasCount(".card:not(.dim)", 20))
	for _, w := range p.Wrong() {
		t.Error(w)
	}
}
