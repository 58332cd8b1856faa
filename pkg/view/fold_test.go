package view

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

// TestWhere_Fold: problems are never hidden, and sites that are still busy are listed if there is room.
func TestWhere_Fold(t *testing.T) {
	many := func(n int, like Site) []Site { return slices.Repeat([]Site{like}, n) }
	done, busy := Site{State: "delivered"}, Site{State: "delivering"}
	for _, c := range []struct {
		sites        []Site
		rows         int
		first, count string
	}{
		{many(30, done), 30, "delivered", "30 of 30 sites"},
		{slices.Concat(many(301, done), many(30, busy)), 30, "delivering", "301 more sites are delivered;"},
		{slices.Concat(many(299, done), many(31, busy), many(1, Site{State: "delivering", Attempts: 2})),
			1, "failed 2 times", "330 more sites: 31 delivering, 299 delivered;"},
		{slices.Concat(many(1, done), many(329, Site{State: "waiting"}), many(1, Site{State: "new-state"})),
			5, "new-state", "326 more sites: 325 waiting, 1 delivered; --all lists them."},
		{slices.Concat(many(329, Site{State: "waiting"}), many(1, Site{State: "waiting", Reason: "the site is unreachable"})),
			5, "waiting", "325 more sites are waiting;"},
		{slices.Concat(many(330, Site{State: "delivered", Purge: Purged}), many(1, Site{State: "delivered", Purge: PurgeKept})),
			1, "kept", "330 more sites are purged;"},
	} {
		for i := range c.sites {
			c.sites[i].Site = fmt.Sprint("site-", i)
		}
		before := slices.Clone(c.sites)
		text := Where{Ref: "team/app:1", Digest: "sha256:a", Sites: c.sites}.Text(Style{Fold: true})
		first := strings.Split(text, "\n")[3]
		if strings.Count(text, "\nsite-") != c.rows || !strings.Contains(first, c.first) || !strings.Contains(text, c.count) {
			t.Errorf("want %d rows, %q first, and %q:\n%s", c.rows, c.first, c.count, text)
		}
		if !slices.Equal(before, c.sites) {
			t.Error("the text changed the document")
		}
	}
}

// TestTree_FoldWithOptions: the count has only the groups that --all would add.
func TestTree_FoldWithOptions(t *testing.T) {
	tree := Tree{Groups: []Group{{Group: "hq", State: "synced"}}}
	for i := range 60 {
		g := Group{Group: fmt.Sprint("hq/p", i), State: []string{"synced", "degraded"}[i%2]}
		tree.Groups = append(tree.Groups, g, Group{Group: g.Group + "/c", State: "synced"})
	}
	if text := (Picture{Tree: tree, Depth: 2}).Text(Style{Fold: true}); !strings.Contains(text, "\n30 hidden groups are healthy") {
		t.Errorf("with a depth:\n%s", text)
	}
	if text := (Picture{Tree: tree, Unhealthy: true}).Text(Style{Fold: true}); strings.Contains(text, "--all") {
		t.Errorf("only what is unhealthy:\n%s", text)
	}
}

// TestPromotion_All: with All, the preview leaves out no ref, group or site.
func TestPromotion_All(t *testing.T) {
	p := Promotion{DryRun: true, Rollout: Rollout{Waves: []RolloutWave{{Name: "all"}}}}
	for i := range 40 {
		ref := fmt.Sprintf("app-%d:1", i)
		p.Versions = append(p.Versions, VersionChange{Ref: ref})
		p.Waves[0].Groups = append(p.Waves[0].Groups, RolloutGroup{Group: fmt.Sprint("group-", i)})
		p.Preflight = append(p.Preflight, PreflightSite{Site: fmt.Sprint("site-", i), State: "unreachable"})
	}
	if text := p.Text(Style{Fold: true}); !strings.Contains(text, "… and 20 more; to see all of them, use --all") {
		t.Errorf("folded:\n%s", text)
	}
	text := p.Text(Style{All: true})
	for _, name := range []string{"app-", "group-", "site-"} {
		if n := strings.Count(text, name); n != 40 {
			t.Errorf("%q occurs %d times:\n%s", name, n, text)
		}
	}
}
