package rollout

import (
	"strings"
	"testing"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

func TestMessages_Health(t *testing.T) {
	healthy, silent := &catalogv1.Running{State: "healthy"}, &catalogv1.Running{State: "unknown"}
	failing := &catalogv1.Running{State: "failing", Cluster: "east", Reason: "OOMKilled"}
	long := strings.Repeat("页", 600)
	for _, c := range []struct {
		phase, reason string
		gd, sz        *catalogv1.Running
		once          string
	}{
		{"succeeded", "", healthy, healthy, "\nWorkloads are healthy in 2 groups"},
		{"succeeded", "", silent, failing, "\nWorkloads in hq/sz: failing in cluster east: OOMKilled. Not healthy either: 1 group"},
		{"rolling-back", "1 group failed", healthy, failing, "OOMKilled\n"},
		{"paused", "hq/sz: failing in cluster east: OOMKilled", nil, failing, "OOMKilled"},
		{"paused", long, silent, &catalogv1.Running{State: "failing", Reason: long}, "hq/sz: failing"},
		{"rolled-back", "", nil, healthy, "\nIt still runs in hq/sz"},
		{"rolled-back", "", nil, silent, "\nIt may still run in hq/sz"},
	} {
		r := &catalogv1.Rollout{Id: "r1", Phase: c.phase, Items: []*catalogv1.RolloutItem{{Repository: long, Tag: "1"}},
			Groups: []*catalogv1.RolloutGroup{{Group: "hq/gd", Running: c.gd}, {Group: "hq/sz", Running: c.sz}}}
		step := Step{Kind: c.phase, rollout: r, inThisTerm: true, step: &catalogv1.RolloutStep{Actor: long, Reason: c.reason}}
		if m := messageOf(step, nil, time.Now()).String(); strings.Count(m, c.once) != 1 || len(m) > 2000 {
			t.Errorf("want %q once in these %d bytes: %s", c.once, len(m), m)
		}
	}
}
