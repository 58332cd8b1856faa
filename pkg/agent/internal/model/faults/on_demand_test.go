package faults

import (
	"strings"
	"testing"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// TestOnDemand: apply names each site that will not fetch on demand, and why.
func TestOnDemand(t *testing.T) {
	all := &catalogv1.GroupConfigs{Configs: []*catalogv1.GroupConfig{{Name: "all", Groups: []string{"hq/**"}, OnDemand: new(true)}}}
	current := &treev1.PullState{OnDemand: new(false)}
	got := OnDemand(all, []*treev1.SiteHealth{
		{Site: "hq-a", Group: "hq", RegistryType: "harbor", Version: "new", Pull: current},
		{Site: "able", Group: "hq/a", RegistryType: "embedded", Version: "new", Pull: current},
		{Site: "witness", Group: "hq/a", RegistryType: "none", Version: "new", Pull: current},
		{Site: "harbor", Group: "hq/b", RegistryType: "harbor", Version: "new", Pull: current},
		{Site: "away", Group: "hq/c", RegistryType: "embedded"},
		{Site: "old", Group: "hq/d", RegistryType: "embedded", Version: "0.5.0", Pull: &treev1.PullState{}},
		{Site: "below", Group: "hq/d/e", RegistryType: "embedded", Version: "new", Pull: current},
	})
	want := [][2]string{{"only embedded", ": harbor"}, {"have not reported", ": away"}, {"need an upgrade", ": old, below"}}
	if len(got) != len(want) {
		t.Fatalf("got %q", got)
	}
	for i, w := range want {
		if !strings.Contains(got[i], w[0]) || !strings.HasSuffix(got[i], w[1]) {
			t.Errorf("got %q, want %q", got[i], w)
		}
	}
}
