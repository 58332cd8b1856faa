package main

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/fanout-io/fanout/internal/auth/reporter"
	"github.com/fanout-io/fanout/pkg/join"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// reportedGroup is a group with at most one token, which remembers the last report.
type reportedGroup struct {
	adminv1.UnimplementedAdminServiceServer
	token atomic.Pointer[catalogv1.ReporterToken]
	last  atomic.Pointer[adminv1.ReportClusterRequest]
}

func (g *reportedGroup) tokens() []*catalogv1.ReporterToken {
	if t := g.token.Load(); t != nil {
		return []*catalogv1.ReporterToken{t}
	}
	return nil
}

func (g *reportedGroup) ReportCluster(_ context.Context, r *adminv1.ReportClusterRequest) (*adminv1.ReportClusterResponse, error) {
	g.last.Store(r)
	return &adminv1.ReportClusterResponse{Group: "hq/sz", Dropped: []string{"shop/old"}}, nil
}

func (g *reportedGroup) CreateToken(_ context.Context, r *adminv1.CreateTokenRequest) (*adminv1.CreateTokenResponse, error) {
	g.token.Store(r.GetReporter())
	return &adminv1.CreateTokenResponse{Token: &catalogv1.JoinToken{Group: r.GetGroup()}, Addresses: []string{"a:1", "b:1"}}, nil
}

func (g *reportedGroup) Tokens(_ context.Context, r *adminv1.TokensRequest) (*adminv1.TokensResponse, error) {
	return &adminv1.TokensResponse{Group: r.GetGroup(), Reporters: g.tokens()}, nil
}

func (g *reportedGroup) DeleteToken(_ context.Context, r *adminv1.DeleteTokenRequest) (*adminv1.DeleteTokenResponse, error) {
	if r.GetReporter() && r.GetGroup() == "hq/sz" {
		g.token.Store(nil)
	}
	return &adminv1.DeleteTokenResponse{}, nil
}

func TestReportCluster(t *testing.T) {
	g, digest := &reportedGroup{}, "sha256:"+strings.Repeat("a", 64)
	server := onSocket(t, g)
	report := func(flags string) result {
		return runCtl(t, append([]string{"--server", server, "report", "--cluster", "till"}, strings.Fields(flags)...)...)
	}
	for flags, want := range map[string]string{
		"":                             "names no image",
		"--healthy web:1":              "without a digest",
		"--failing web@sha256:12":      "64 hexadecimal digits",
		"--failing=":                   "not a valid image name",
		"--failing web:1 db:1":         "takes no arguments",
		"--retire --starting web:1":    "but the report names images",
		"--empty --ttl 2h":             "can't count for 2h",
		"--empty --cluster shop/north": "not a valid cluster name",
	} {
		if r := report(flags); r.code != exitUsage || !strings.Contains(r.err, want) || g.last.Load() != nil {
			t.Errorf("%q: %+v, want %q", flags, r, want)
		}
	}

	r := report("--healthy web@" + digest + " --failing db:2 --reason denied --ttl 1m")
	want := &adminv1.ReportClusterRequest{Cluster: "till", Ttl: durationpb.New(time.Minute), Images: []*adminv1.ReportedImage{
		{Name: "web", Digest: digest, State: "healthy"}, {Name: "db:2", State: "failing", Reason: "denied"},
	}}
	if !proto.Equal(g.last.Load(), want) || !strings.Contains(r.out, "1 healthy, 0 starting, 1 failing") || !strings.Contains(r.err, "shop/old") {
		t.Errorf("%+v sent %v", r, g.last.Load())
	}
	if r := report("--retire"); r.out != "cluster till of hq/sz is retired\n" || r.err != "" || !g.last.Load().GetRetire() {
		t.Errorf("%+v sent %v", r, g.last.Load())
	}
}

// TestReportCluster_Token: the output of "token create" is the reporter's file, and works until it is deleted.
func TestReportCluster_Token(t *testing.T) {
	g, l, file := &reportedGroup{}, listenTCP(t), filepath.Join(t.TempDir(), "reporter.token")
	socket, fabric := onSocket(t, g), grpc.NewServer(grpc.Creds(credentials.NewTLS(reporter.ServerTLS(g.tokens))))
	adminv1.RegisterAdminServiceServer(fabric, g)
	go func() { _ = fabric.Serve(l) }()
	defer fabric.Stop()
	report := func(server string) result {
		return runCtl(t, "--server", server, "report", "--token-file", file, "--cluster", "till", "--empty")
	}

	r := runCtl(t, "--server", socket, "token", "create", "--reporter", "shop", "--group", "hq/sz")
	if err := os.WriteFile(file, []byte(r.out), 0o600); err != nil || !strings.Contains(r.err, "fanoutctl report --server a:1,b:1") {
		t.Fatalf("%+v, %v", r, err)
	}
	if r := report(closedPort(t) + "," + l.Addr().String()); r.code != exitOK || g.last.Load() == nil {
		t.Errorf("while the first member is down: %+v", r)
	}
	if r := report(socket); r.code != exitUsage {
		t.Errorf("at the socket: %+v", r)
	}
	id := join.TokenID(g.token.Load().GetKey())
	if r := runCtl(t, "--server", socket, "token", "list", "--group", "hq/sz"); !strings.Contains(r.out, id+"  hq/sz  reporter/shop") {
		t.Errorf("%+v", r)
	}
	runCtl(t, "--server", socket, "token", "delete", id, "--group", "hq/sz")
	if r := report(l.Addr().String()); r.code != exitFailed || !strings.Contains(r.err, "token create --reporter") {
		t.Errorf("after the token was deleted: %+v", r)
	}
}
