package overview

import (
	"strings"
	"testing"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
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

func TestTreeMember_PackageVersion(t *testing.T) {
	report := &treev1.SiteHealth{
		Site:         "hq-c",
		RegistryType: "none",
		Version:      "0.9.0",
		Upgrade:      &treev1.Upgrade{PackageVersion: "0.8.0"},
	}
	member := new(Overview).treeMember(report, 0 /* head */)
	if member.GetVersion() != "0.9.0" || member.GetPackageVersion() != "0.8.0" {
		t.Errorf("got %v", member)
	}
}
