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
