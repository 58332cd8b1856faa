package route

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
)

// TestMember_NoConnection: if no connection can be made, calls and streams fail as unavailable, with the reason.
func TestMember_NoConnection(t *testing.T) {
	r := &Router{Peers: new(peers.Peers)}
	r.Peers.Close() // it dials nothing any more
	client := r.Member(t.Context(), "")
	_, callErr := client.Version(t.Context(), &adminv1.VersionRequest{})
	stream, err := client.Tree(t.Context(), &adminv1.TreeRequest{})
	for _, err := range []error{callErr, Relay(stream, err, nil)} {
		if st := status.Convert(err); st.Code() != codes.Unavailable || st.Message() != wording.Error(context.Canceled) {
			t.Errorf("got %v", err)
		}
	}
}

func TestChangeError(t *testing.T) {
	const tooOld = "the agents of hq/gd are too old"
	for _, tt := range []struct {
		err    error
		code   codes.Code
		prefix string
	}{
		{status.Error(codes.InvalidArgument, "too long"), codes.InvalidArgument, "hq/gd: too long"},
		{status.Error(codes.InvalidArgument, "hq/gd/sz: too long"), codes.InvalidArgument, "hq/gd/sz: too long"},
		{status.Error(codes.PermissionDenied, "ann has no role"), codes.PermissionDenied, "hq/gd: ann has no role"},
		{status.Error(codes.PermissionDenied, "hq may not call SetFreeze"), codes.FailedPrecondition, tooOld},
		{status.Error(codes.Unimplemented, "unknown method"), codes.FailedPrecondition, tooOld},
	} {
		got := status.Convert(changeError("hq/gd", tt.err))
		if got.Code() != tt.code || !strings.HasPrefix(got.Message(), tt.prefix) {
			t.Errorf("%v: got %v, want %s and %q", tt.err, got, tt.code, tt.prefix)
		}
	}
}

// TestWithTierTimeout: each tier gives up before the one above.
func TestWithTierTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		for tier, want := range []time.Duration{3 * time.Second, 2 * time.Second, time.Second, time.Second / 10} {
			below, cancel := WithTierTimeout(ctx, 3*time.Second)
			t.Cleanup(cancel)
			if end, _ := below.Deadline(); time.Until(end) != want {
				t.Errorf("tier %d has %s, want %s", tier, time.Until(end), want)
			}
			ctx = below
		}
	})
}
