package rollout

import (
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/audit"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/status"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// TestObserve_NewGroup: a group that has attached, and whose first report is not stored yet, has neither tested a release nor
// left it. No other wave waits for it, since its parent may have refused it.
func TestObserve_NewGroup(t *testing.T) {
	t.Parallel()
	c := newSignedCatalog(t)
	c.must(&catalogv1.Change{Kind: &catalogv1.Change_SetGroup{SetGroup: &catalogv1.SetGroup{Group: &catalogv1.Group{Path: "hq/new"}}}})
	o := NewObserver("hq", time.Now(), c.machine.Snapshot(), FabricView{Groups: []*treev1.GroupHealth{
		{Group: "hq/silent"}, {Group: "hq/new", Sites: []*catalogv1.GroupSite{{Site: "new-a"}}},
	}}, nil)
	for _, x := range []struct {
		phase  string
		canary bool
		want   string
	}{
		{catalog.RolloutRollingBack, false, catalog.ObservedOffline},
		{catalog.RolloutRolledBack, false, catalog.ObservedOffline},
		{catalog.RolloutRunning, true, catalog.ObservedOffline},
		{catalog.RolloutRunning, false, catalog.ObservedDelivered},
	} {
		r := &catalogv1.Rollout{Phase: x.phase, Plan: &catalogv1.Plan{Waves: []*catalogv1.Wave{{NeedsCanary: x.canary}}}}
		for _, path := range []string{"hq/silent", "hq/new"} {
			g := &catalogv1.RolloutGroup{Group: path, Phase: catalog.GroupOffline, Attempts: 1}
			if got := o.observeGroup(r, g).GetState(); got != x.want {
				t.Errorf("%v: %s is %s", x, path, got)
			}
		}
	}
}

// TestObserve_Reconnect: a group connects again when its certificate expires, or its parent restarts. A wave or a rollback
// waits for that, and does not end without the group.
func TestObserve_Reconnect(t *testing.T) {
	t.Parallel()
	c := newSignedCatalog(t)
	c.push(web.Repository, web.Tag, digestOld)
	now := time.Now()

	for away, want := range map[time.Duration]string{
		time.Second:         catalog.ObservedPending,
		status.OfflineAfter: catalog.ObservedOffline,
	} {
		site := &treev1.SiteHealth{
			Site:         "sz-a",
			Group:        "hq/sz",
			RegistryType: "oci",
			State:        "unreachable",
			LastContact:  timestamppb.New(now.Add(-away)),
		}
		o := NewObserver("hq", now, c.machine.Snapshot(), FabricView{
			Groups:  []*treev1.GroupHealth{{Group: "hq"}, {Group: "hq/sz", Demand: audit.WholeCatalog()}},
			Sites:   []*treev1.SiteHealth{site},
			Pending: func(string, catalog.Ref) *treev1.PendingRef { return nil },
		}, &failureCounter{earlier: map[failureKey]uint32{}})

		item := &catalogv1.RolloutItem{Repository: web.Repository, Tag: web.Tag, Target: describe(digestNew)}
		r := &catalogv1.Rollout{Id: "r1", Phase: catalog.RolloutRollingBack, Items: []*catalogv1.RolloutItem{item}}
		g := &catalogv1.RolloutGroup{Group: "hq/sz", Phase: catalog.GroupRollingBack, Attempts: 1}
		if got := o.observeGroup(r, g); got.GetState() != want {
			t.Errorf("after %s, the group is %s, not %s: %s", away, got.GetState(), want, got.GetReason())
		}
	}
}
