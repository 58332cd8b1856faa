package main

import (
	"context"
	"strings"
	"testing"

	"google.golang.org/grpc"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/cause"
)

// lostImage is a headquarters that lacks one image, with one province.
type lostImage struct {
	adminv1.UnimplementedAdminServiceServer
	problem  string
	province *adminv1.SiteRef
	history  []string
}

func (l *lostImage) Tree(_ *adminv1.TreeRequest, s grpc.ServerStreamingServer[adminv1.TreeResponse]) error {
	member := &adminv1.TreeMember{Site: "hq-a", State: "degraded", Pending: 1, Trouble: &treev1.Trouble{ExactCause: l.problem}}
	return s.Send(&adminv1.TreeResponse{Groups: []*adminv1.TreeGroup{{Group: "hq", Members: []*adminv1.TreeMember{member}}}})
}

func (l *lostImage) Pending(_ *adminv1.PendingRequest, s grpc.ServerStreamingServer[adminv1.PendingResponse]) error {
	return s.Send(&adminv1.PendingResponse{Refs: []*adminv1.PendingAtSite{
		{Ref: "team/app:1", Trouble: &treev1.Trouble{Cause: cause.ContentNowhere}}, {Ref: "team/returning:1"},
	}})
}

func (l *lostImage) Where(_ *adminv1.WhereRequest, s grpc.ServerStreamingServer[adminv1.WhereResponse]) error {
	return s.Send(&adminv1.WhereResponse{Sites: []*adminv1.SiteRef{{Site: "hq-a", State: "failed"}, l.province}})
}

func (l *lostImage) Describe(context.Context, *adminv1.DescribeRequest) (*adminv1.DescribeResponse, error) {
	return &adminv1.DescribeResponse{Record: &catalogv1.Record{History: l.history}}, nil
}

func (l *lostImage) Unpublish(context.Context, *adminv1.UnpublishRequest) (*adminv1.UnpublishResponse, error) {
	return &adminv1.UnpublishResponse{}, nil
}

func TestUnpublishLost(t *testing.T) {
	lacks, away := &adminv1.SiteRef{Site: "gd", State: "failed"}, &adminv1.SiteRef{Site: "gd", State: "unknown", Offline: true}
	for _, tt := range []struct {
		hq          *lostImage
		flags, says string
		code        int
	}{
		{&lostImage{province: lacks}, "", "team/app:1: deleted", 0},
		{&lostImage{province: away}, "", "gd may have it", exitPartial},
		{&lostImage{province: away}, "--skip-offline", "deleted\nNo answer from gd", 0},
		{&lostImage{province: away, history: []string{digestA}}, "--skip-offline", "gd may serve an earlier image", exitPartial},
		{&lostImage{province: &adminv1.SiteRef{Site: "gd", State: "failed", Digest: digestA}}, "", "gd serves an earlier", exitPartial},
		{&lostImage{province: &adminv1.SiteRef{Site: "gd", State: "held"}}, "", "gd has the image", exitPartial},
		{&lostImage{province: away, problem: cause.RestoreUnfinished}, "--skip-offline", "no group follows", exitFailed},
	} {
		r := runCtl(t, append([]string{"--server", onSocket(t, tt.hq), "unpublish", "--lost"}, strings.Fields(tt.flags)...)...)
		if r.code != tt.code || !strings.Contains(r.out+r.err, tt.says) || strings.Contains(r.out, "returning") {
			t.Errorf("want %d and %q: %+v", tt.code, tt.says, r)
		}
	}
}
