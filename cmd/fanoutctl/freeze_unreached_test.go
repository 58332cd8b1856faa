package main

import (
	"strings"
	"testing"

	"google.golang.org/grpc"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

func TestFreeze_NamesUnreachedGroups(t *testing.T) {
	groups := []*adminv1.TreeGroup{
		{Group: "hq/gd", Parent: "hq", State: "synced"},
		{Group: "hq/gd/a", Parent: "hq/gd", State: "syncing"},
		{Group: "hq/gd/a/x", Parent: "hq/gd", State: "synced"}, // its fallback parent is the frozen group
		{Group: "hq/gd/b", Parent: "hq", State: "synced"},
		{Group: "hq/gd/b/x", Parent: "hq/gd/b", State: "synced"},
		{Group: "hq/gd/c", Parent: "hq/gd", State: "unreachable"},
	}
	agent := func(groups []*adminv1.TreeGroup) *fake {
		return &fake{
			freeze: func(r *adminv1.SetFreezeRequest) (*adminv1.SetFreezeResponse, error) {
				return &adminv1.SetFreezeResponse{Freeze: &catalogv1.Freeze{Group: r.GetGroup(), Until: r.GetUntil()}}, nil
			},
			tree: func(_ *adminv1.TreeRequest, s grpc.ServerStreamingServer[adminv1.TreeResponse]) error {
				return s.Send(&adminv1.TreeResponse{Groups: groups})
			},
		}
	}
	for command, meanwhile := range map[string]string{
		"freeze hq/gd --reason stocktaking --until 1h": "tags can still change",
		"thaw hq/gd": "freeze still applies",
	} {
		r := runInVirtualTime(t, agent(groups), strings.Fields(command)...)
		named := strings.HasPrefix(r.err, "Warning: hq/gd/b, hq/gd/b/x, hq/gd/c will")
		if r.code != exitOK || !named || !strings.Contains(r.err, meanwhile) {
			t.Errorf("%s: %+v", command, r)
		}
		if r := runInVirtualTime(t, agent(groups[:3]), strings.Fields(command)...); r.code != exitOK || r.err != "" {
			t.Errorf("%s, with all groups connected: %+v", command, r)
		}
	}
}
