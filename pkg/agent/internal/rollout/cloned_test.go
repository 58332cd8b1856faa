package rollout

import (
	"testing"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/audit"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// TestCloned_NotDelivered: a rollout waits for a site that two agents claim to be, and says so.
func TestCloned_NotDelivered(t *testing.T) {
	t.Parallel()
	c := newSignedCatalog(t)
	c.push(web.Repository, web.Tag, digestNew)
	snap := c.machine.Snapshot()
	const reason = "two agents claim to be site sz-a, at 10.0.0.1:7400 and at 10.0.0.2:7400"
	o := NewObserver("hq", time.Now(), snap, FabricView{
		Groups: []*treev1.GroupHealth{{Group: "hq"}, {Group: "hq/sz", Demand: audit.WholeCatalog()}},
		Sites: []*treev1.SiteHealth{{Site: "sz-a", Group: "hq/sz", State: "degraded", Reason: reason, Cloned: true,
			RegistryType: "oci", Revision: snap.Position().GetRevision()}},
		Pending: func(string, catalog.Ref) *treev1.PendingRef { return nil },
	}, &failureCounter{earlier: map[failureKey]uint32{}})
	got := o.observeGroup(&catalogv1.Rollout{Items: []*catalogv1.RolloutItem{{Repository: web.Repository, Tag: web.Tag}}},
		&catalogv1.RolloutGroup{Group: "hq/sz", Phase: catalog.GroupRunning, Attempts: 1})
	if got.GetState() != catalog.ObservedPending || got.GetReason() != reason {
		t.Errorf("the group is %s: %q", got.GetState(), got.GetReason())
	}
}
