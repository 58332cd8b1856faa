package web_test

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/pkg/view"
	"github.com/fanout-io/fanout/pkg/web"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// partsOf returns the first parts of a feed.
func partsOf(t *testing.T, f web.Fabric, feed string) (parts map[string]json.RawMessage) {
	t.Helper()
	w := watch(t, serve(t, web.Config{Fabric: f}), "feed="+feed)
	for len(parts) == 0 {
		parts = w.next().Set
	}
	return parts
}

// englishPage returns the text of a page of pages-tree.js.
func englishPage(t *testing.T, page string, feeds map[string]any) string {
	t.Helper()
	return strings.Join(newScript(t).call(`(feeds) => {
		require("words.js").speak("en");
		return show((live) => require("pages-tree.js").`+page+`, feeds);
	}`, feeds), "\n")
}

func requireTexts(t *testing.T, page string, want map[string]bool) {
	t.Helper()
	for text, isShown := range want {
		if strings.Contains(page, text) != isShown {
			t.Fatalf("%q should be shown: %t; the page is:\n%s", text, isShown, page)
		}
	}
}

func TestSites_Filter(t *testing.T) {
	t.Parallel()
	s := newScript(t)
	s.call(`(tree) => {
		const { groupsOf, sitesOf } = require("fabric.js");
		globalThis.sites = sitesOf(groupsOf(new Map(Object.entries(tree))));
		return [];
	}`, partsOf(t, fleet(), "tree"))
	const none = `q: "", sort: "", state: [], label: [], version: []`
	for filter, want := range map[string]string{ // the number of sites, and the first one
		`state: ["behind", "degraded"]`:                       "2 c04-05",
		`label: ["area=west", "area=north", "tier=province"]`: "20 p02-a",
		`label: ["area=gone"]`:                                "0 none",
		`version: ["0.9.0"], label: ["area=west"]`:            "20 c02-05",
		`q: " WEST  -dev"`:                                    "20 c02-01",
		`sort: "version"`:                                     "331 c01-05",
		`sort: "-version"`:                                    "331 hq-a",
		`sort: "-bytes"`:                                      "331 c01-03",
		`sort: "contact"`:                                     "331 c09-02",
		`sort: "__proto__"`:                                   "331 c09-02",
	} {
		got := s.call(fmt.Sprintf(`() => {
			const { matches, sorted } = require("site-filter.js"), filter = { %s, %s };
			const found = sorted(sites.filter((m) => matches(m, filter)), filter.sort);
			return [found.length + " " + (found[0]?.site ?? "none")];
		}`, none, filter))
		if got[0] != want {
			t.Errorf("%s finds %s, want %s", filter, got[0], want)
		}
	}
	got := s.call(`() => require("site-filter.js")
		.choices(sites, { ` + none + `, version: ["0.9.0"], label: ["area=west"] }, "version").map(String)`)
	if want := "0.9.0,20 0.10.0-dev,20 0.10.0,70"; strings.Join(got, " ") != want {
		t.Errorf("the menu has %s, want %s", got, want)
	}
}

func TestSitePage_Silent(t *testing.T) {
	t.Parallel()
	f, silent := newFabric(), member("sz-a", "unreachable")
	silent.Lag = 3
	f.tree.Groups = append(f.tree.Groups, group("hq", silent, &adminv1.TreeMember{Site: "fs-a", State: "unknown"}))
	feeds := map[string]any{"tree": partsOf(t, f, "tree"), "pending:sz-a": struct{}{}, "pending:fs-a": struct{}{}}
	requireTexts(t, englishPage(t, `sitePage(live, "sz-a")`, feeds), map[string]bool{
		"last reported on": true, "3 newer revisions": true, "812": true,
		"Bytes left": false, "Refs to deliver": false, "up to date": false, "Role": false,
	})
	requireTexts(t, englishPage(t, `sitePage(live, "fs-a")`, feeds), map[string]bool{
		"has no report": true, "Revision": false, "last report": false,
	})
}

func TestFrontPage_Rollouts(t *testing.T) {
	t.Parallel()
	front := func(rollouts any) string {
		return englishPage(t, "treePage(live)", map[string]any{"tree": struct{}{}, "rollouts": rollouts})
	}
	f, ended, partial := fleet(), aRollout(), aRollout()
	ended.Id, ended.Phase, ended.Plan.Name = "ended", "succeeded", "old"
	partial.Id, partial.Groups = "partial", partial.Groups[1:] // as a viewer of one region gets it
	f.rollouts = append(f.rollouts, ended, partial)
	parts := partsOf(t, f, "rollouts")
	requireTexts(t, front(parts), map[string]bool{
		"Running rollouts": true, "15 of 30 groups · 5 running": true, "0 of 300 groups": true,
		"1 of 2 groups · 1 offline": true, "no groups to show": true, "plan old": false,
	})
	if size := len(parts["k3x9q2mzpa"]); size > 1000 {
		t.Errorf("a rollout to 331 groups takes %d bytes in the feed", size)
	}
	requireTexts(t, front(map[string]any{"ended": parts["ended"]}), map[string]bool{"ollouts": false})
	requireTexts(t, front(partsOf(t, &provinceAgent{fabric: newFabric()}, "rollouts")), map[string]bool{
		"live in 1 of 3 groups": true, "Running rollouts": false,
	})
}

// A list that was cut off does not claim to have all tags of a repository.
func TestRepositories_CutOff(t *testing.T) {
	t.Parallel()
	images := []map[string]string{{"ref": "b/web:2"}, {"ref": "a/db@sha256:" + strings.Repeat("3f", 32)}, {"ref": "b/web:1"}}
	for more, heading := range map[bool]string{false: "b/web|2 tags|newest: 2|", true: "b/web|at least 2 tags|"} {
		got := newScript(t).call(`(doc) => {
			require("words.js").speak("en");
			return texts(require("repositories.js").repositoryList(doc, new Map()));
		}`, map[string]any{"images": images, "more": more})
		requireTexts(t, strings.Join(got, "|"), map[string]bool{
			heading: true, "a/db|": true, "|@sha256:3f3f3f3f3f3f|": true, "older tags": more,
		})
	}
}

func TestSites_PackageVersion(t *testing.T) {
	t.Parallel()
	got := newScript(t).call(`(site) => ["en", "zh"].flatMap((language) => {
		require("words.js").speak(language);
		const { agentVersion } = require("fabric.js");
		return [agentVersion(site), agentVersion({ version: site.version })];
	})`, view.Member{Version: "0.9.0", PackageVersion: "0.8.0"})

	if want := "0.9.0 (package 0.8.0), 0.9.0, 0.9.0（安装包 0.8.0）, 0.9.0"; strings.Join(got, ", ") != want {
		t.Errorf("got %q, want %s", got, want)
	}
}
