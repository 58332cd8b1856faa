package agent

import (
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

func TestPublishGoal(t *testing.T) { inWorld(t, testPublishGoal) }

func testPublishGoal(t *testing.T) {
	sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "hn-a", group: "hq/hn"},
		spec{name: "gd-a", group: "hq/gd"}, spec{name: "sz-a", group: "hq/gd/sz"})
	hq := sites["hq-a"]
	hq.waitSiteState("sz-a", "synced")
	link := hq.linkTo(sites["gd-a"])
	link.Shape(32<<10, time.Millisecond)

	hq.setStagedPolicy()
	hq.push("prod/web:1", image(mib, 1))
	hq.publishAndRequireSites("prod/web:1", &adminv1.WaitGoal{Staged: true}, true, 4, 0)
	if n := receivedBytes(sites["sz-a"]); n < mib {
		t.Errorf("the wait ended when the city had %v bytes", n)
	}
	must(t, sites["sz-a"].checkGone("prod/web:1"))
	hq.publishAndRequireSites("prod/web:1", &adminv1.WaitGoal{MinPercent: 50}, false, 1, 0)

	// A province that only connects again is not skipped.
	hq.push("app/web:1", image(mib, 1))
	time.AfterFunc(10*time.Second, func() { link.Cut(); time.Sleep(time.Second); link.Heal() })
	hq.publishAndRequireSites("app/web:1", &adminv1.WaitGoal{SkipOffline: true}, true, 4, 0)

	hq.push("app/web:2", image(mib, 1))
	hq.publishAndRequireSites("app/web:2", &adminv1.WaitGoal{Groups: []string{"hq/hn/**"}}, true, 1, 0)
	hq.publishAndRequireSites("app/web:2", &adminv1.WaitGoal{MinSites: 2}, true, 2, 0)
	time.AfterFunc(5*time.Second, link.Silence)
	hq.publishAndRequireSites("app/web:2", &adminv1.WaitGoal{SkipOffline: true}, true, 2, 2)
	hq.publishAndRequireSites("app/web:2", &adminv1.WaitGoal{SkipOffline: true, Groups: []string{"hq/gd/**"}}, false, 0, 2)

	_, err := hq.publish(&adminv1.PublishRequest{Ref: "app/web:2", Wait: true, Goal: &adminv1.WaitGoal{Groups: []string{"["}}})
	requireCode(t, "a malformed pattern", err, codes.InvalidArgument)
}
