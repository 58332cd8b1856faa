package main

import (
	"io"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

func TestWait_Health(t *testing.T) {
	const promote, rollback = "promote prod/web:2.0", "rollout rollback 7f3a9c2e4b"
	for _, c := range []struct {
		command, state string
		awaited        bool
		code           int
		text           string
	}{
		{promote + " -o json", "healthy", true, exitOK, "Warning: hq/b is in no wave"},
		{promote, "failing", false, exitOK, "the release is not healthy in hq/a: failing in cluster east"},
		{promote, "starting", false, exitOK, "is not known to be healthy in hq/a"},
		{promote, "failing", true, exitPartial, "except for: hq/a"},
		{promote + " --skip-offline", "failing", true, exitPartial, "except for: hq/a"},
		{rollback, "failing", true, exitOK, "the release still runs in hq/a"},
		{rollback, "unknown", true, exitOK, "the release may still run in hq/a"},
	} {
		r := release("succeeded", "succeeded", "succeeded")
		if c.command == rollback {
			r = release("rolled-back", "rolled-back", "rolled-back")
			r.Undone = &catalogv1.Undone{}
		}
		r.Plan.Waves[0].AwaitHealthy = c.awaited
		r.Groups[1].Running = &catalogv1.Running{State: c.state, Cluster: "east"}
		agent := promoting(new([]*adminv1.StartRolloutRequest))
		agent.rollouts = known(r)
		agent.steer = func(*adminv1.SteerRolloutRequest) (*adminv1.SteerRolloutResponse, error) {
			return &adminv1.SteerRolloutResponse{Rollout: r}, nil
		}
		got := runCtl(t, append(strings.Fields(c.command), "--server", onSocket(t, agent), "--yes", "--wait")...)
		warns := strings.Contains(got.err, "Warning: the release")
		if got.code != c.code || !strings.Contains(got.err, c.text) || warns == (c.state == "healthy") {
			t.Errorf("%+v: got %+v", c, got)
		}
	}
}

func TestRolloutLog_SoakStopsTwice(t *testing.T) {
	var log rolloutLog
	defer log.pacer.Stop()
	var lines []string
	for _, stopped := range []bool{false, true, false, true} {
		lines = log.changes(view.Rollout{Waves: []view.RolloutWave{{Name: "canary", Phase: "soaking", SoakStopped: stopped}}}, io.Discard)
	}
	if len(lines) != 1 || lines[0] != "wave canary: the soak is stopped" {
		t.Errorf("the last lines are %q", lines)
	}
}
