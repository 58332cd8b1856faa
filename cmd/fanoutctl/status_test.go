package main

import (
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// TestOwnRegion asks an agent of headquarters that is too old for the group of "where".
func TestOwnRegion(t *testing.T) {
	denied := status.Error(codes.PermissionDenied, "this needs the role viewer")
	for _, tt := range []struct {
		roles, args, want string
		code              int
	}{
		{"hq/gd/** hq/gd/sz", "status", "fanoutctl tree hq/gd --unhealthy", exitPartial},
		{"hq/gd/**", "tree", "gd-a", exitOK},
		{"hq/gd/**", "tree hq", "role viewer", exitFailed},
		{"hq/gd/**", "where app:1", "role viewer", exitFailed},
		{"hq/gd/** hq/hn/**", "tree", "hq/gd, hq/hn", exitFailed},
		{"hq/*/sz", "status", "role viewer", exitFailed},
	} {
		server := onSocket(t, &fake{
			access: func() (*adminv1.AccessResponse, error) {
				return &adminv1.AccessResponse{Access: &catalogv1.Access{Bindings: []*catalogv1.AccessBinding{{Groups: strings.Fields(tt.roles)}}}}, nil
			},
			tree: func(r *adminv1.TreeRequest, s grpc.ServerStreamingServer[adminv1.TreeResponse]) error {
				if r.GetGroup() != "hq/gd" {
					return denied
				}
				return treeOnce(&adminv1.TreeGroup{Group: "hq/gd", Members: []*adminv1.TreeMember{{Site: "gd-a", State: "degraded"}}})(r, s)
			},
			where: func(*adminv1.WhereRequest, grpc.ServerStreamingServer[adminv1.WhereResponse]) error { return denied },
			rollouts: func(*adminv1.RolloutsRequest, grpc.ServerStreamingServer[adminv1.RolloutsResponse]) error {
				return denied
			},
		})
		r := runCtl(t, append([]string{"--server", server}, strings.Fields(tt.args)...)...)
		if r.code != tt.code || !strings.Contains(r.out+r.err, tt.want) {
			t.Errorf("%s with a role in %s: %+v", tt.args, tt.roles, r)
		}
	}
}
