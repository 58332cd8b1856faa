package main

import (
	"strings"
	"sync/atomic"
	"testing"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

func TestPromote_SkipOffline(t *testing.T) {
	var (
		delivered = &adminv1.SiteRef{State: "delivered", Digest: digestA, Want: digestA}
		waiting   = &adminv1.SiteRef{State: "waiting", Want: digestA}
		failed    = &adminv1.SiteRef{State: "failed", Want: digestA, Attempts: 5}
		offline   = &adminv1.SiteRef{State: "waiting", Want: digestA, Offline: true, Outage: "the registry is read-only"}
		// The registry has only just failed, or is only just back.
		inOutage    = &adminv1.SiteRef{State: "failed", Want: digestA, Attempts: 5, Outage: "the registry has an internal error"}
		afterOutage = &adminv1.SiteRef{State: "failed", Want: digestA, Attempts: 5, Trouble: &treev1.Trouble{Cause: "read-only"}}
	)
	type answers = []*adminv1.SiteRef
	const skip = "--wait --skip-offline"
	for name, tc := range map[string]struct {
		args, province string
		frozen         bool
		master         answers // about the master that is up, in turn
		code           int
		text           string
	}{
		"with the flag":            {skip, "succeeded", false, answers{delivered}, exitOK, "Left out (offline): hq-b\n  hq-b: the registry is read-only\n"},
		"a registry restarts":      {skip, "succeeded", false, answers{inOutage, inOutage, afterOutage, delivered}, exitOK, "Waiting for hq-a"},
		"without the flag":         {"--wait", "succeeded", false, answers{delivered}, exitPartial, "except for: hq"},
		"without --wait":           {"--skip-offline", "succeeded", false, nil, exitUsage, "requires --wait"},
		"the other master fails":   {skip, "succeeded", false, answers{waiting, waiting, failed}, exitPartial, "except for: hq"},
		"the other master is slow": {skip + " --timeout 500ms", "succeeded", false, answers{waiting}, exitTimeout, "timed out"},
		"a group was skipped":      {skip, "skipped", false, answers{delivered}, exitPartial, "hq/a"},
		"a group is frozen":        {skip, "succeeded", true, answers{delivered}, exitPartial, "except for: hq"},
		"no group is complete":     {skip, "offline", false, answers{delivered}, exitPartial, "needs one group"},
	} {
		t.Run(name, func(t *testing.T) {
			rollout := release("succeeded", "offline", tc.province)
			if tc.frozen {
				rollout.Groups[0].Obstacle = catalogv1.Obstacle_OBSTACLE_FREEZE
			}
			var asked atomic.Int32
			agent := promoting(new([]*adminv1.StartRolloutRequest))
			agent.rollouts = func(_ *adminv1.RolloutsRequest, s rolloutsStream) error {
				turn := min(int(asked.Add(1)), len(tc.master)) - 1
				return s.Send(&adminv1.RolloutsResponse{Rollouts: []*catalogv1.Rollout{rollout}, Sites: []*adminv1.RolloutSite{
					{Site: "hq-a", Group: "hq", Refs: answers{tc.master[turn]}},
					{Site: "hq-b", Group: "hq", Refs: answers{offline}},
				}})
			}
			args := []string{"promote", "prod/web:2.0", "--yes"}
			r := runInVirtualTime(t, agent, append(args, strings.Fields(tc.args)...)...)
			if r.code != tc.code || !strings.Contains(r.err, tc.text) {
				t.Errorf("%+v", r)
			}
		})
	}
}

// TestMissingSites_GroupCameBack: a group that came back after its wave, and still moves its tags, is waited for.
func TestMissingSites_GroupCameBack(t *testing.T) {
	missing := missingSitesOf(&adminv1.RolloutsResponse{
		Rollouts: []*catalogv1.Rollout{release("succeeded", "succeeded", "running")},
		Sites: []*adminv1.RolloutSite{
			{Site: "a", Group: "hq/a", Refs: []*adminv1.SiteRef{{State: "waiting", Want: digestA}}},
		},
	})
	if missing.hasOtherFailure || len(missing.online) != 1 {
		t.Errorf("got %+v, want a wait for the site", missing)
	}
}
