package main

import (
	"context"
	"net"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/userconf"
	"github.com/fanout-io/fanout/pkg/identity"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// versioned is an agent that says who it is.
type versioned struct {
	adminv1.UnimplementedAdminServiceServer
	site, own string
}

func (v versioned) Version(context.Context, *adminv1.VersionRequest) (*adminv1.VersionResponse, error) {
	return &adminv1.VersionResponse{Site: v.site, FabricAddress: v.own}, nil
}

// TestPeer: after the first command, only the same site may answer at its own address, and every member of its group at
// the address of a balancer.
func TestPeer(t *testing.T) {
	t.Parallel()
	ca := t.TempDir()
	if err := identity.InitCA(ca, "example.com"); err != nil {
		t.Fatal(err)
	}
	source := func(id identity.ID) *identity.Source {
		dir := t.TempDir()
		if err := identity.Issue(ca, id, identity.IssueOptions{OutDir: dir}); err != nil {
			t.Fatal(err)
		}
		src, err := identity.Load(identity.Files{Cert: filepath.Join(dir, identity.CertFile), Key: filepath.Join(dir, identity.KeyFile), CA: filepath.Join(dir, identity.CACertFile)}, nil)
		if err != nil {
			t.Fatal(err)
		}
		return src
	}
	alice := source(identity.ID{User: "alice"})
	known := userconf.KnownIn(filepath.Join(t.TempDir(), "config.yaml"))
	// command gives a command to the agent of a site, which is reached at an address.
	command := func(addr, site, own string) error {
		t.Helper()
		l, err := net.Listen("tcp", addr)
		if err != nil {
			t.Fatal(err)
		}
		server := grpc.NewServer(grpc.Creds(credentials.NewTLS(source(identity.ID{Group: "hq", Site: site}).ServerTLS())))
		adminv1.RegisterAdminServiceServer(server, versioned{site: site, own: own})
		done := make(chan error, 1)
		go func() { done <- server.Serve(l) }()
		defer func() { server.Stop(); <-done }()
		p := peers{{HostPort: addr}: {known: known, addr: addr}}
		c, err := client.New(client.Config{Servers: client.Addresses{{HostPort: addr}}, Identity: alice, Allow: p.allow})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		if _, err := c.Version(t.Context(), &adminv1.VersionRequest{}); err != nil {
			return c.Explain(err)
		}
		p.learn(t.Context(), c)
		return nil
	}
	own, balanced := closedPort(t), closedPort(t)
	for _, tt := range []struct{ addr, site, own, refused string }{
		{own, "hq-a", own, ""},
		{own, "hq-a", own, ""},
		{own, "hq-b", own, "is hq-b, and the one before was hq-a"},
		{balanced, "hq-a", own, ""},
		{balanced, "hq-b", "127.0.0.1:1", ""},
	} {
		err := command(tt.addr, tt.site, tt.own)
		if (err != nil) != (tt.refused != "") || err != nil && !strings.Contains(err.Error(), tt.refused) {
			t.Errorf("%s at %s: %v, want %q", tt.site, tt.addr, err, tt.refused)
		}
	}
}
