package view

import (
	"fmt"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/internal/text/reasons"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

func requireOnce(t *testing.T, text string, words ...string) {
	t.Helper()
	for _, word := range words {
		if n := strings.Count(strings.Join(strings.Fields(text), " "), word); n != 1 {
			t.Fatalf("%q is %d times in:\n%s", word, n, text)
		}
	}
}

// TestWhere_ManyClusters: a folded table hides no failure, and does not count an old image as the healthy release.
func TestWhere_ManyClusters(t *testing.T) {
	r := &adminv1.WhereResponse{Ref: "prod/web:live", Digest: "new"}
	for i := range 100 {
		group, digest := fmt.Sprint("hq/c", i), []string{"new", "old"}[i%2]
		r.Sites = append(r.Sites, &adminv1.SiteRef{Group: group, State: "delivered", Digest: "new", Want: "new"})
		r.Running = append(r.Running,
			&adminv1.GroupRunning{Group: group, Running: []*catalogv1.Running{{State: "healthy", Cluster: "east", Digest: digest}}})
	}
	r.Running[98].Running[0].State = "failing"
	requireOnce(t, WhereOf(r).Text(Style{Fold: true}), "east", "hq/c98 failing", "50 healthy with another image, 49 healthy;")
}

// TestWhere_SparedTag: a tag that keep has spared only because it runs is still the image of that tag.
func TestWhere_SparedTag(t *testing.T) {
	r := &adminv1.WhereResponse{
		Ref:    "prod/web:1",
		Digest: "one",
		Sites:  []*adminv1.SiteRef{{Group: "hq/sz", State: "unsubscribed"}},
		Running: []*adminv1.GroupRunning{{
			Group: "hq/sz",
			Running: []*catalogv1.Running{
				{State: "healthy", Cluster: "east", Digest: "one"},
				{State: "healthy", Cluster: "west", Digest: "two"},
			},
		}},
	}

	requireOnce(t, WhereOf(r).Text(Style{}), "not the image of this tag", "two not the image of this tag")
}

func TestRollout_Workloads(t *testing.T) {
	r := &catalogv1.Rollout{
		Phase: "running", Plan: &catalogv1.Plan{Waves: []*catalogv1.Wave{{AwaitHealthy: true}}},
		Waves: []*catalogv1.RolloutWave{{Name: "all", Phase: "running"}},
	}
	set := func(i int, state string, ready uint32) {
		g := r.Groups[i]
		g.Running = &catalogv1.Running{State: state, Cluster: fmt.Sprint("k", i), Ready: ready, Total: 3}
		g.Reason = reasons.Running(g.Running).GetText()
	}
	for i := range 10 {
		r.Groups = append(r.Groups, &catalogv1.RolloutGroup{Group: fmt.Sprint("hq/c", i), Phase: "running"})
		set(i, "starting", 0)
	}
	before := RolloutOf(r, nil, nil)
	set(8, "starting", 1)
	set(9, "failing", 0)
	doc := RolloutOf(r, nil, nil)
	requireOnce(t, doc.Text(Style{}), awaitsHealthText, "9 groups running", "starting", "failing in cluster k9, 0 of 3 ready")
	requireOnce(t, Promotion{Rollout: doc, DryRun: true}.Text(Style{}), awaitsHealthText)
	requireOnce(t, doc.Markdown(), "## Workloads", "| all | hq/c9 | yes | failing | 0 of 3 | k9 |")
	requireOnce(t, fmt.Sprint(doc.Changes(&before)), "[hq/c9: running; workloads: failing in cluster k9, 0 of 3 ready]")
}
