package main

import (
	"context"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// revoker is an agent that warns at each revocation.
type revoker struct{ fake }

func (*revoker) Revoke(context.Context, *adminv1.RevokeRequest) (*adminv1.RevokeResponse, error) {
	return &adminv1.RevokeResponse{Id: "user/alice", Warnings: []string{"alice has a password"}}, nil
}

func TestRevoke_PrintsWarnings(t *testing.T) {
	r := runCtl(t, "--server", onSocket(t, &revoker{}), "ca", "revoke", "user", "alice")
	if r.code != exitOK || r.err != "Warning: alice has a password\n" {
		t.Errorf("%+v", r)
	}
	r = runCtl(t, "--server", onSocket(t, &revoker{}), "ca", "revoke", "user", "alice", "-o", "json")
	if !strings.Contains(r.out, "\"warnings\": [\n    \"alice has a password\"") {
		t.Errorf("as JSON: %+v", r)
	}
}

// cutOff is an agent that revokes its caller, and so closes the connection before it can answer.
type cutOff struct{ fake }

func (*cutOff) Revoke(context.Context, *adminv1.RevokeRequest) (*adminv1.RevokeResponse, error) {
	return nil, status.Error(codes.Unavailable, "error reading from server: EOF")
}

func TestRevoke_OwnCertificate(t *testing.T) {
	r := runCtl(t, "--server", onSocket(t, &cutOff{}), "ca", "revoke", "user", "root")
	if r.code != exitFailed || !strings.Contains(r.err, "If you have revoked yourself") {
		t.Errorf("%+v", r)
	}
}

// TestMember_RemoveWarns: only a child group that is away as a whole can miss a change of the members.
func TestMember_RemoveWarns(t *testing.T) {
	up, down := &adminv1.TreeMember{State: "synced"}, &adminv1.TreeMember{State: "unreachable"}
	server := onSocket(t, &fake{
		remove: func(*adminv1.RemoveMemberRequest) (*adminv1.RemoveMemberResponse, error) {
			return &adminv1.RemoveMemberResponse{Warnings: []string{"its certificate stays"}}, nil
		},
		tree: func(_ *adminv1.TreeRequest, s grpc.ServerStreamingServer[adminv1.TreeResponse]) error {
			return s.Send(&adminv1.TreeResponse{Groups: []*adminv1.TreeGroup{
				{Group: "hq", Members: []*adminv1.TreeMember{up, down}},
				{Group: "hq/gd", Members: []*adminv1.TreeMember{down, up}},
				{Group: "hq/hn", Members: []*adminv1.TreeMember{down}},
				{Group: "hq/hn/cs", Members: []*adminv1.TreeMember{down}},
			}})
		},
	})
	r := runCtl(t, "--server", server, "member", "remove", "hq-a")
	for _, want := range []string{"Warning: its certificate stays\n", "current members: hq/hn; ", "fabric.parents"} {
		if r.code != exitOK || !strings.Contains(r.err, want) {
			t.Errorf("want %q: %+v", want, r)
		}
	}
}
