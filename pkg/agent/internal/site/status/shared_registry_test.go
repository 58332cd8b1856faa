package status

import (
	"testing"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// A member stands in for one that is down only if the clients of that one can still pull.
func TestStandIn(t *testing.T) {
	for _, tt := range []struct {
		kind, down, up string
		want           bool
	}{
		{"harbor", "https://core-1", "https://core-2", true},
		{"oci", "https://registry", "https://registry", true},
		{"oci", "https://a:5000", "https://b:5000", false},
		{"oci", "http://localhost:5000", "http://localhost:5000", false},
		{"embedded", "https://a:5000", "b:5000", false},
	} {
		down := &treev1.SiteHealth{Site: "a", State: "unreachable"}
		up := &treev1.SiteHealth{Site: "b", State: "synced", FabricAddress: "b:7400",
			Registry: tt.up, RegistryType: tt.kind, RegistryOk: true, SharesRegistryWith: []string{"a"}}
		group := &treev1.GroupHealth{Sites: []*catalogv1.GroupSite{{Site: "a", RegistryUrls: []string{tt.down}}}}
		sites := []*treev1.SiteHealth{down, up}
		if got := StandIn(down, group, sites) != nil; got != tt.want {
			t.Errorf("%+v: got %v", tt, got)
		}
		up.SharesRegistryWith = nil
		if StandIn(down, group, sites) != nil {
			t.Errorf("%+v: a member stands in without a probe", tt)
		}
	}
}

// A member may not know yet that the site has restarted with another Harbor. Its report says nothing about that one.
func TestStandIn_SiteHasMoved(t *testing.T) {
	for _, tt := range []struct {
		name       string
		registry   string
		sharesWith []string
		want       bool
	}{
		{"another Harbor", "https://copy", nil, false},
		{"the Harbor of a third member", "https://copy", []string{"c"}, false},
		{"another URL of the same Harbor", "https://core-2", []string{"b"}, true},
		{"the same URL, before the first probe", "https://core-1", nil, true},
	} {
		starting := &treev1.SiteHealth{Site: "a", State: "unknown", Registry: tt.registry, SharesRegistryWith: tt.sharesWith}
		up := &treev1.SiteHealth{Site: "b", State: "synced",
			Registry: "https://core-1", RegistryType: "harbor", RegistryOk: true, SharesRegistryWith: []string{"a"}}
		if got := StandIn(starting, nil, []*treev1.SiteHealth{starting, up}) != nil; got != tt.want {
			t.Errorf("%s: has a stand-in: %v, want %v", tt.name, got, tt.want)
		}
	}
}
