package overview

import (
	"strings"
	"testing"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

func TestWorst(t *testing.T) {
	groups := []*adminv1.TreeGroup{
		{Group: "hq", State: "synced"}, {Group: "hq/gd", Parent: "hq", State: "behind"}, {Group: "hq/gd/fs", Parent: "hq/gd", State: "synced"},
		{Group: "hq/gd/sz", State: "degraded"},                // not attached, so its path counts
		{Group: "hq/gd/zh", Parent: "hq", State: "conflict"},  // it is attached to headquarters
		{Group: "hq/hn", Parent: "hq/hn/cs", State: "synced"}, // in a snapshot during a change
		{Group: "hq/hn/cs", Parent: "hq/hn", State: "syncing"},
	}
	setWorst(groups)
	var got []string
	for _, g := range groups {
		got = append(got, g.GetWorst()+" at "+g.GetWorstAt())
	}
	want := "conflict at hq/gd/zh, degraded at hq/gd/sz, synced at hq/gd/fs, degraded at hq/gd/sz, conflict at hq/gd/zh, syncing at hq/hn/cs, syncing at hq/hn/cs"
	if strings.Join(got, ", ") != want {
		t.Errorf("%s", strings.Join(got, ", "))
	}
}
