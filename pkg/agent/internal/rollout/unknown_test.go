package rollout

import (
	"testing"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/audit"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// TestObserve_Unknown: no wave passes a site whose report does not show that it has the tag.
func TestObserve_Unknown(t *testing.T) {
	t.Parallel()
	c := newSignedCatalog(t)
	c.push(web.Repository, web.Tag, digestNew)
	snap := c.machine.Snapshot()
	head := snap.Position().GetRevision()
	for name, h := range map[string]*treev1.SiteHealth{
		"it lists too little": {State: "synced", UnlistedBelow: head + 1},
		"it has just started": {State: "degraded", Starting: true},
	} {
		h.Site, h.Group, h.RegistryType, h.Revision = "sz-a", "hq/sz", "oci", head
		o := NewObserver("hq", time.Now(), snap, FabricView{
			Groups: []*treev1.GroupHealth{{Group: "hq"}, {Group: "hq/sz", Demand: audit.WholeCatalog()}}, Sites: []*treev1.SiteHealth{h},
			Pending: func(string, catalog.Ref) *treev1.PendingRef { return nil },
		}, &failureCounter{earlier: map[failureKey]uint32{}})
		got := o.observeGroup(&catalogv1.Rollout{Items: []*catalogv1.RolloutItem{{Repository: web.Repository, Tag: web.Tag}}},
			&catalogv1.RolloutGroup{Group: "hq/sz", Phase: catalog.GroupRunning, Attempts: 1})
		if got.GetState() == catalog.ObservedDelivered || len(got.GetSites()) > 0 || got.GetReason() == "" {
			t.Errorf("%s: %v", name, got)
		}
	}
}
