package view

import (
	"fmt"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

func TestStatus(t *testing.T) {
	tree := Tree{Groups: []Group{{Group: "hq", State: "synced", Members: []Member{{Site: "hq-a", State: "synced"}}}}}
	if d := StatusOf(tree, Rollouts{}, Conflicts{}, Deletions{}); !d.Well() || d.Text(Style{}) != "hq: 1 of 1 site healthy. No decision waits for a person.\n" {
		t.Errorf("%+v", d)
	}
	for i := range 300 {
		m := Member{Site: fmt.Sprint("city", i), State: "syncing", BytesLeft: 1 << 20}
		switch {
		case i == 0:
			m.Disk = &Disk{Free: 1 << 20}
		case i%10 == 0:
			m.State, m.Reason = "unreachable", "no report"
		}
		tree.Groups = append(tree.Groups, Group{Group: "hq/" + m.Site, Parent: "hq", State: m.State, Members: []Member{m}})
	}
	refs := []RolloutRef{{Ref: "prod/web:live", Source: "prod/web:1.4"}}
	d := StatusOf(tree, Rollouts{Rollouts: []RolloutSummary{
		{ID: "aaa", Phase: "awaiting-approval", Refs: refs, Wave: "cities", WaveNumber: 2, WaveCount: 2},
		{ID: "bbb", Phase: "running", Refs: refs, Wave: "all", WaveNumber: 1, WaveCount: 1},
		{ID: "ccc", Phase: "succeeded", Ended: new(time.Time)},
	}}, Conflicts{Conflicts: []Conflict{{Ref: "app:1"}}}, Deletions{Deletions: []Deletion{{Ref: "app:2", State: "allowed"}}})
	const want = `WANT`
	if diff := cmp.Diff(want, d.Text(Style{})); diff != "" || d.Well() {
		t.Errorf("%s\n%s", diff, d.Text(Style{}))
	}
}
