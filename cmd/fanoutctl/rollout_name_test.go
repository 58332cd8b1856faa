package main

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

func TestRolloutNames(t *testing.T) {
	one := func(id, repository, phase string) *catalogv1.Rollout {
		r := release(phase)
		r.Id, r.Items[0].Repository, r.Items[0].SourceRepository = id, repository, "dev/"+id
		if phase == "succeeded" {
			r.Ended = timestamppb.New(timestamp)
		}
		return r
	}
	recent := []*catalogv1.Rollout{
		one("aaa1111111", "prod/web", "running"), one("aaa2222222", "prod/web", "succeeded"),
		one("bbb1111111", "prod/api", "running"), one("bbb2222222", "prod/api", "paused"),
	}
	asked := make(chan string, 2)
	server := onSocket(t, &fake{
		rollouts: func(r *adminv1.RolloutsRequest, s rolloutsStream) error {
			if r.GetArchived() {
				return known(append(recent[:4:4], one("ccc1111111", "prod/old", "succeeded"))...)(r, s)
			}
			return known(recent...)(r, s)
		},
		steer: func(r *adminv1.SteerRolloutRequest) (*adminv1.SteerRolloutResponse, error) {
			asked <- r.GetId()
			return &adminv1.SteerRolloutResponse{Rollout: recent[0]}, nil
		},
	})
	for name, id := range map[string]string{
		"aaa2": "aaa2222222", "prod/web:stable": "aaa1111111", "prod/web": "aaa1111111", "dev/bbb2222222:2.0": "bbb2222222",
		"ccc": "ccc1111111", "prod/old:stable": "ccc1111111",
	} {
		r := runCtl(t, "--server", server, "rollout", "pause", name)
		if r.code != 0 || len(asked) != 1 || <-asked != id || r.err != name+" names rollout "+id+".\n" {
			t.Fatalf("%s: %+v", name, r)
		}
	}
	for name, want := range map[string]string{"aaa": "aaa1111111, aaa2222222", "prod/api:stable": "matches 2 rollouts", "prod/x:1": "no rollout has"} {
		if r := runCtl(t, "--server", server, "rollout", "pause", name); r.code == 0 || len(asked) != 0 || !strings.Contains(r.err, want) {
			t.Errorf("%s: %+v", name, r)
		}
	}
	for args, want := range map[string]string{"pause prod/w": "prod/web:stable\n", "skip prod/web:stable hq/": "hq/a\n"} {
		if r := runCtl(t, append([]string{"__complete", "--server", server, "rollout"}, strings.Fields(args)...)...); r.out != want+":4\n" {
			t.Errorf("%s: %+v", args, r)
		}
	}
}
