package main

import (
	"context"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// Describe knows no name, and repeats the one that it was asked for.
func (f *fake) Describe(_ context.Context, req *adminv1.DescribeRequest) (*adminv1.DescribeResponse, error) {
	return nil, status.Errorf(codes.NotFound, "asked for <%s>", req.GetName())
}

func TestDescribe_Kinds(t *testing.T) {
	server := onSocket(t, &fake{})
	for _, c := range []struct {
		args string
		code int
		want string
	}{
		{"gd-a", exitFailed, "<gd-a>"},
		{"site/gd-a", exitFailed, "<site/gd-a>"},
		{"site gd-a", exitFailed, "<site/gd-a>"},
		{"Sites gd-a", exitFailed, "<site/gd-a>"},
		{"group hq/gd", exitFailed, "<group/hq/gd>"},
		{"image team/app:1", exitFailed, "<ref/team/app:1>"},
		{"site", exitUsage, "run: fanoutctl get sites"},
		{"site gd-a gd-b", exitUsage, `but also got "gd-b"`},
		{"gd-a gd-b", exitUsage, "Use group, site or ref, and one NAME."},
		{"plan waves", exitUsage, "Run: fanoutctl get plan waves -o yaml"},
		{"rollout r1", exitUsage, "Run: fanoutctl rollout describe r1"},
	} {
		r := runCtl(t, append([]string{"--server", server, "describe"}, strings.Fields(c.args)...)...)
		if r.code != c.code || !strings.Contains(r.err, c.want) {
			t.Errorf("%s: got %+v, want %s", c.args, r, c.want)
		}
	}
}
