package web_test

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/internal/testing/problemtest"
	"github.com/fanout-io/fanout/pkg/view"
	"github.com/fanout-io/fanout/pkg/web"
)

// TestProblems_EachView: a cause makes one problem, which status, tree, the page in both languages and the manual name.
// The packages diagnose and report test doctor, why and the metric with the same cases.
func TestProblems_EachView(t *testing.T) {
	t.Parallel()
	page := newScript(t)
	rows := func(parts map[string]json.RawMessage, language string) string {
		return strings.Join(page.call(`(parts, language) => {
			require("words.js").speak(language);
			const live = { get: (name) => (name === "problems" ? new Map(Object.entries(parts)) : undefined) };
			return (require("needs.js").needs(live)?.childNodes[1].childNodes || []).map((row) => row.textContent);
		}`, parts, language), "\n")
	}
	if shown := rows(map[string]json.RawMessage{}, "en"); shown != "" {
		t.Errorf("without problems, the page shows %q", shown)
	}
	advice := []string{"private-open", "backup-missing", "root-key-online", "login-ignored", "pulls-miss", "robot-not-verified"}
	for _, c := range problemtest.Cases(t, "../..") {
		f := newFabric()
		f.tree, f.rollouts, f.conflicts, f.deletions = c.Tree, c.Rollouts, c.Conflicts, c.Deletions
		cause, link, tree, status := c.Cause, c.Link, view.TreeOf(c.Tree), c.Status()
		keepsExitCode := slices.Contains(advice, cause)
		if len(status.Problems) != 1 || status.Problems[0].Cause != cause || status.Well() != keepsExitCode {
			t.Errorf("%s: the problems are %+v", cause, status.Problems)
			continue
		}
		w, parts := watch(t, serve(t, web.Config{Fabric: f}), "feed=problems"), map[string]json.RawMessage{}
		for len(parts) == 0 {
			parts = w.next().Set
		}
		names := func(where, text, want string) {
			if !strings.Contains(text, want) {
				t.Errorf("%s: %s lacks %q: %.600s", cause, where, want, text)
			}
		}
		names("status", status.Text(view.Style{}), c.English)
		names("tree", view.Picture{Tree: tree, Unhealthy: true}.Text(view.Style{}), c.InTree)
		names("the English page", rows(parts, "en"), c.English)
		names("the Chinese page", rows(parts, "zh"), c.Chinese)
		names("status", status.Text(view.Style{}), link)
		names("the English page", rows(parts, "en"), link)
		names("the Chinese page", rows(parts, "zh"), link)
		if status.Problems[0].Fix != "" {
			names("the English page", rows(parts, "en"), status.Problems[0].Fix)
		}
		if cause == "disk-low" && status.Problems[0].Since == nil {
			t.Error("a low disk has no start")
		}
		if status.Problems[0].Since != nil {
			names("the Chinese page", rows(parts, "zh"), "自 ")
		}
	}
}

// TestProblems_SeveralSites: a row for several sites says whose figures it shows.
func TestProblems_SeveralSites(t *testing.T) {
	t.Parallel()
	problems := map[string]view.Problem{}
	for site, free := range map[string]string{"gd-a": "1 MiB", "hn-a": "2 MiB"} {
		problems[site] = view.Problem{ID: site, Cause: "disk-low", Severity: view.SeverityWarning,
			Subject: view.Subject{Site: site}, Summary: free, Args: map[string]string{"free": free}}
	}
	got := newScript(t).call(`(parts) => {
		const live = { get: (name) => (name === "problems" ? new Map(Object.entries(parts)) : undefined) };
		return require("needs.js").needs(live).childNodes[1].childNodes.map((row) => row.textContent);
	}`, problems)
	if len(got) != 1 || !strings.Contains(got[0], "例如 gd-a：磁盘仅剩 1 MiB") {
		t.Errorf("the rows are %q", got)
	}
}

// The tree can arrive before its problems. Meanwhile the page must not look as if there were none.
func TestProblems_NotLoadedYet(t *testing.T) {
	t.Parallel()
	tree := watch(t, serve(t, web.Config{Fabric: troubled()}), "feed=tree").next().Set
	for loaded, feeds := range map[bool]map[string]any{
		false: {"tree": tree},
		true:  {"tree": tree, "problems": map[string]any{}},
	} {
		text := strings.Join(newScript(t).call(`(feeds) => {
			require("words.js").speak("en");
			return show((live) => require("pages-tree.js").treePage(live), feeds);
		}`, feeds), "\n")
		if strings.Contains(text, "Loading") == loaded || strings.Contains(text, " sites in ") != loaded {
			t.Errorf("the problems are loaded: %t; the page shows:\n%.500s", loaded, text)
		}
	}
}
