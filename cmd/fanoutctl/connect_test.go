package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/identity"
)

func TestUnreachable(t *testing.T) {
	gone := listenUnix(t)
	gone.Close()            // removes the socket
	closing := listenTCP(t) // like a proxy whose agent is down
	go func() {
		for {
			conn, err := closing.Accept()
			if err != nil {
				return
			}
			conn.Close()
		}
	}()
	defer closing.Close()
	silent := listenTCP(t)
	defer silent.Close() // only the kernel accepts connections
	tests := []struct{ name, server, text, hint string }{
		{"no socket", "unix:" + gone.Addr().String(), "the socket does not exist", "Check that fanoutd is running"},
		{"refused", closedPort(t), "connection refused", "Check that fanoutd is running"},
		{"closes", closing.Addr().String(), "accepts connections but closes them without a response", "behind a proxy"},
		{"silent", silent.Addr().String(), "did not respond like an agent", "fanoutd may be stuck"},
	}
	for _, tc := range tests {
		t.Run(tc.name, func(t *testing.T) {
			start := time.Now()
			r := runCtl(t, "--server", tc.server, "tree")
			if r.code != exitFailed || !strings.Contains(r.err, tc.text) || !strings.Contains(r.err, tc.hint) || !strings.Contains(r.err, tc.server) || strings.Contains(r.err, "TLS") {
				t.Errorf("%+v", r)
			}
			if took := time.Since(start); took > time.Minute { // fanoutctl must give up by itself
				t.Errorf("took %s", took)
			}
		})
	}
}

func TestTimeout(t *testing.T) {
	hang := func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() }
	server := onSocket(t, &fake{
		tree: func(_ *adminv1.TreeRequest, s grpc.ServerStreamingServer[adminv1.TreeResponse]) error {
			return hang(s.Context())
		},
		members: func(ctx context.Context) (*adminv1.MembersResponse, error) { return nil, hang(ctx) },
	})
	for _, command := range []string{"tree", "member list"} {
		r := runCtl(t, append([]string{"--server", server, "--timeout", "100ms"}, strings.Fields(command)...)...)
		if r.code != exitTimeout || !strings.Contains(r.err, "timed out after 100ms") {
			t.Errorf("%s: %+v", command, r)
		}
	}
}

func TestInterrupted(t *testing.T) {
	ctx, interrupt := context.WithCancel(t.Context())
	server := onSocket(t, &fake{tree: func(_ *adminv1.TreeRequest, s grpc.ServerStreamingServer[adminv1.TreeResponse]) error {
		interrupt()
		<-s.Context().Done()
		return s.Context().Err()
	}})
	if r := runWith(ctx, nil, "--server", server, "tree", "--watch"); r.code != exitInterrupted || r.err != "Error: interrupted\n" {
		t.Errorf("%+v", r)
	}
}

func TestServerErrors(t *testing.T) {
	tests := []struct {
		code codes.Code
		text string
	}{
		{codes.NotFound, "Error: words\x20"},
		{codes.FailedPrecondition, "Error: words\x20"},
		{codes.PermissionDenied, "permission denied"},
		{codes.Unauthenticated, "--tls-cert"},
		{codes.Unimplemented, "fanoutctl version"},
		{codes.Unavailable, "can't answer now"},
		{codes.Internal, "Internal"},
		{codes.DeadlineExceeded, "timed out"},
	}
	for _, tc := range tests {
		server := onSocket(t, &fake{where: func(*adminv1.WhereRequest, grpc.ServerStreamingServer[adminv1.WhereResponse]) error {
			return status.Error(tc.code, "words \x1b[2Jof the agent")
		}})
		r := runCtl(t, "--server", server, "where", "app:1")
		if r.code != exitFailed || !strings.Contains(r.err, tc.text) || !strings.Contains(r.err, "of the agent") || strings.ContainsRune(r.err, 0x1b) {
			t.Errorf("%s: %+v", tc.code, r)
		}
	}
	// An error about another agent doesn't mean that this agent is unreachable.
	server := onSocket(t, &fake{where: func(*adminv1.WhereRequest, grpc.ServerStreamingServer[adminv1.WhereResponse]) error {
		return status.Error(codes.Unavailable, "10.1.1.1:7400: connection refused")
	}})
	if r := runCtl(t, "--server", server, "where", "app:1"); !strings.Contains(r.err, "can't answer now: 10.1.1.1:7400: connection refused") {
		t.Errorf("%+v", r)
	}
}

func TestServerErrors_AdviceOfTheAgentIsEnough(t *testing.T) {
	server := onSocket(t, &fake{tree: func(*adminv1.TreeRequest, grpc.ServerStreamingServer[adminv1.TreeResponse]) error {
		return status.Error(codes.NotFound, "no group is known here; 'fanoutctl tree' lists them")
	}})
	if r := runCtl(t, "--server", server, "tree", "hq/none"); r.code != exitFailed || r.err != "Error: no group is known here; 'fanoutctl tree' lists them\n" {
		t.Errorf("%+v", r)
	}
}

func TestMTLS(t *testing.T) {
	dir := t.TempDir()
	home := map[string]string{"HOME": dir}
	must := func(args ...string) {
		t.Helper()
		if r := runWith(t.Context(), home, args...); r.code != 0 {
			t.Fatalf("%v: %+v", args, r)
		}
	}
	in := func(parts ...string) string { return filepath.Join(append([]string{dir}, parts...)...) }
	must("ca", "init", "--dir", in("ca"), "--trust-domain", "example.com")
	must("ca", "init", "--dir", in("ca2"), "--trust-domain", "example.com")
	must("ca", "issue", "--ca-dir", in("ca"), "--group", "hq", "--site", "hq-a", "--out", in("hq-a"))
	must("ca", "issue", "--ca-dir", in("ca"), "--user", "alice", "--out", in("alice"), "--ttl", "30d")
	must("ca", "issue", "--ca-dir", in("ca"), "--user", "eve", "--out", in("eve"))
	must("ca", "issue", "--ca-dir", in("ca2"), "--user", "mallory", "--out", in("mallory"))

	load := func(name string) *identity.Source {
		s, err := identity.Load(identity.Files{Cert: in(name, "tls.crt"), Key: in(name, "tls.key"), CA: in(name, "ca.crt"), TrustDomain: "example.com"}, nil)
		if err != nil {
			t.Fatal(err)
		}
		return s
	}
	agent := &fake{version: func(ctx context.Context) (*adminv1.VersionResponse, error) {
		id, ok := identity.PeerID(ctx)
		return &adminv1.VersionResponse{Version: fmt.Sprintf("v1 for %s %v", id, ok), Site: "hq-a", Group: "hq"}, nil
	}, tree: treeOnce()}
	l, l2 := listenTCP(t), listenTCP(t)
	serve(t, agent, l, load("hq-a"))
	serve(t, agent, l2, load("eve")) // a user's certificate on an agent
	server := l.Addr().String()
	tls := func(who, ca string) []string {
		return []string{"--tls-cert", in(who, "tls.crt"), "--tls-key", in(who, "tls.key"), "--tls-ca", in(ca, "ca.crt"), "--trust-domain", "example.com"}
	}

	r := runWith(t.Context(), home, append([]string{"--server", server, "version"}, tls("alice", "alice")...)...)
	if r.code != 0 || !strings.Contains(r.out, "v1 for user/alice true") {
		t.Errorf("with a certificate: %+v", r)
	}
	// The same with a context.
	must(append([]string{"config", "set", "prod", "--server", server}, tls("alice", "alice")...)...)
	if r := runWith(t.Context(), home, "version", "-o", "json"); !strings.Contains(r.out, "user/alice true") {
		t.Errorf("out of a context: %+v", r)
	}
	refusals := []struct {
		name string
		args []string
		text string
	}{
		{"another authority's certificate", append([]string{"--server", server}, append(tls("mallory", "ca2"), "--tls-ca", in("ca", "ca.crt"))...), "certificate"},
		{"no certificate", []string{"--server", server}, "requires TLS"},
		{"agent of another authority", append([]string{"--server", server}, tls("mallory", "mallory")...), "not trusted"},
		{"a person who plays an agent", append([]string{"--server", l2.Addr().String()}, tls("alice", "alice")...), "user/eve is not an agent"},
		{"another trust domain", append(append([]string{"--server", server}, tls("alice", "alice")...), "--trust-domain", "example.org"), "example.org"},
	}
	for _, tc := range refusals {
		if r := runWith(t.Context(), home, append(tc.args, "tree")...); r.code != exitFailed || !strings.Contains(r.err, tc.text) {
			t.Errorf("%s: %+v", tc.name, r)
		}
	}
}

func TestVersion_UnreachableIsNoError(t *testing.T) {
	r := runCtl(t, "--server", closedPort(t), "version", "-o", "json")
	var doc struct {
		Client      map[string]string `json:"client"`
		Server      any               `json:"server"`
		ServerError string            `json:"serverError"`
	}
	if err := json.Unmarshal([]byte(r.out), &doc); err != nil || r.code != 0 || doc.Client["version"] == "" || doc.Server != nil || !strings.Contains(doc.ServerError, "refused") {
		t.Errorf("%v %+v", err, r)
	}
}

// TestDefaultSocket: a socket that this user may not see is no reason to look elsewhere.
func TestDefaultSocket(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	there, missing := filepath.Join(dir, "there"), filepath.Join(dir, "missing")
	if err := os.WriteFile(there, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	unseen := filepath.Join(there, "x") // like a socket in a directory of another user, also for root
	for _, tt := range [][]string{{there, missing, there}, {unseen, missing, unseen}, {there, there, unseen}} {
		if got := defaultSocket(tt[1:]...); got != tt[0] {
			t.Errorf("of %q: %s", tt[1:], got)
		}
	}
	if got := defaultSocket(missing, missing+"2"); got != missing {
		t.Errorf("without any: %s", got)
	}
}
