package main

import (
	"strings"
	"testing"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// TestPromote_AsksForOthers: refs that a superseded rollout has half way are named, and the user says what happens to them.
func TestPromote_AsksForOthers(t *testing.T) {
	file := write(t, "shop.yaml", releaseText)
	for _, tc := range []struct{ typed, args, others string }{
		{"finish\ny\n", "promote prod/web:2.0", "finish"}, {"what\nrollback\ny\n", "promote prod/web:2.0", "rollback"},
		{"leave\ny\n", "promote prod/web:2.0", ""}, {"y\n", "promote prod/web:2.0 --others finish", "finish"},
		{"rollback\ny\n", "release apply -f " + file, "rollback"}, {"y\n", "release apply --others finish -f " + file, "finish"},
	} {
		var asked []*adminv1.StartRolloutRequest
		f := promoting(&asked)
		start := f.start
		f.start = func(r *adminv1.StartRolloutRequest) (*adminv1.StartRolloutResponse, error) {
			resp, err := start(r)
			resp.Superseded = []*adminv1.SupersededRollout{
				{Id: "r0", Left: []string{"prod/api:2.0", "prod/db:2.0"}, Released: 1, Groups: 5},
				{Id: "r1", Left: []string{"prod/x:1"}, Groups: 5}, // it has released nothing
			}
			return resp, err
		}
		r := runTyping(t, tc.typed, append([]string{"--server", onSocket(t, f)},
			strings.Fields(tc.args+" --supersede")...)...)
		if r.code != 0 || len(asked) != 2 || asked[1].GetOthers() != tc.others {
			t.Errorf("%s, %q: %v: %+v", tc.args, tc.typed, asked, r)
		}
		const named = "Half way are prod/api:2.0, prod/db:2.0, which rollout r0 released to 1 of 5 groups."
		if strings.Contains(r.err, named) == strings.Contains(tc.args, "--others") || strings.Contains(r.err, "prod/x:1") {
			t.Errorf("%s, %q: %s", tc.args, tc.typed, r.err)
		}
	}
}

func TestRolloutContinue(t *testing.T) {
	var asked *adminv1.SteerRolloutRequest
	server := onSocket(t, &fake{steer: func(r *adminv1.SteerRolloutRequest) (*adminv1.SteerRolloutResponse, error) {
		asked = r
		return &adminv1.SteerRolloutResponse{Rollout: release("running", "running")}, nil
	}})
	for _, args := range []string{"", "--past window", "--reason x", "--past window --reason="} {
		if r := runCtl(t, append([]string{"--server", server, "rollout", "continue", "7f3a9c2e4b"}, strings.Fields(args)...)...); r.code != exitUsage {
			t.Errorf("%q: %+v", args, r)
		}
	}
	r := runCtl(t, "--server", server, "rollout", "continue", "7f3a9c2e4b", "--past", "window", "--reason", "urgent")
	if r.code != 0 || asked.GetVerb() != "continue" || asked.GetPast() != "window" || asked.GetReason() != "urgent" {
		t.Errorf("%v: %+v", asked, r)
	}
}
