package client_test

import (
	"errors"
	"net"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/userconf"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/pkg/identity"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// TestClient_OtherGroup: an agent of a city at the address of headquarters is refused before anything is sent.
func TestClient_OtherGroup(t *testing.T) {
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
	known := userconf.KnownIn(filepath.Join(t.TempDir(), "config.yaml"))
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	addr := l.Addr().String()
	if err := known.Check(addr, "hq", "hq-a"); err != nil {
		t.Fatal(err)
	}
	server := grpc.NewServer(grpc.Creds(credentials.NewTLS(source(identity.ID{Group: "hq/gd", Site: "gd-a"}).ServerTLS())))
	adminv1.RegisterAdminServiceServer(server, adminv1.UnimplementedAdminServiceServer{})
	done := make(chan error, 1)
	go func() { done <- server.Serve(l) }()
	t.Cleanup(func() { server.Stop(); <-done })
	c, err := client.New(client.Config{Servers: client.Addresses{{HostPort: addr}}, Identity: source(identity.ID{User: "alice"}),
		Allow: func(_ client.Address, id identity.ID) error { return known.Check(addr, id.Group, id.Site) }})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	_, err = c.Version(t.Context(), &adminv1.VersionRequest{})
	var problem *advice.Error
	if err = c.Explain(err); !errors.As(err, &problem) || !strings.Contains(problem.What, "is of group hq/gd, and the one before was of hq") ||
		!strings.Contains(problem.Hint, "known_agents") {
		t.Errorf("%+v", err)
	}
}
