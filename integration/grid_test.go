package integration

import (
	"context"
	"crypto/tls"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/fanout-io/fanout/internal/auth/login"
	"github.com/fanout-io/fanout/internal/auth/login/logintest"
	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/join"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

var rewriteGrid = flag.Bool("rewrite", false, "write the current answers to testdata")

const gridRoles = `apiVersion: fanout/v1
kind: Access
metadata: {name: grid}
spec:
  bindings:
  - {role: admin, users: [admin, "oidc:admin@example.com"]}
  - {role: viewer, users: [viewer, "oidc:viewer@example.com"]}
  - {role: operator, users: [operator, "oidc:operator@example.com"], groups: ["hq/gd/**"]}
  - {role: operator, users: [elsewhere, "oidc:elsewhere@example.com"], groups: ["hq/hn/**"]}
  - {role: publisher, users: [publisher, "oidc:publisher@example.com"], repositories: ["**"]}
  - {role: approver, users: [approver, "oidc:approver@example.com"]}
`

// gridPeople are the users of these roles, and one who has none.
var gridPeople = []string{"stranger", "viewer", "operator", "elsewhere", "publisher", "approver", "admin"}

// dialBearer connects to an agent without a certificate, as a person who logged in and has a token.
func dialBearer(t testing.TB, addr, token string) *grpc.ClientConn {
	t.Helper()
	config := &tls.Config{InsecureSkipVerify: true, MinVersion: tls.VersionTLS13, NextProtos: []string{login.Protocol}}
	return dialWith(t, addr, config, grpc.WithPerRPCCredentials(bearer(token)))
}

// bearer is a token that is sent with each call.
type bearer string

// GetRequestMetadata implements credentials.PerRPCCredentials.
func (b bearer) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	return map[string]string{"authorization": "Bearer " + string(b)}, nil
}

// RequireTransportSecurity implements credentials.PerRPCCredentials.
func (bearer) RequireTransportSecurity() bool { return true }

// gridTree is a province whose agent is asked by everybody, and its headquarters.
type gridTree struct {
	t      *testing.T
	ca     string // directory of the authority
	issue  func(args ...string) string
	issuer *logintest.Issuer // where people log in at the province
	hq, gd *site
	admin  []string // flags of fanoutctl
}

const gridSecret = "Bearer of-the-registry"

func newGridTree(t *testing.T) *gridTree {
	ca := filepath.Join(t.TempDir(), "ca")
	g := &gridTree{t: t, ca: ca, issue: newAuthorityIn(t, ca), issuer: logintest.New(t)}
	site := func(name, group string) spec {
		return spec{name: name, group: group, extra: tlsConfig(g.issue("--group", group, "--site", name))}
	}
	g.hq = start(t, site("hq-a", "hq"))["hq-a"]
	g.gd = prepareSite(t, g.hq, site("gd-a", "hq/gd"))
	files := t.TempDir()
	write := func(name, text string) string {
		path := filepath.Join(files, name)
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	page := g.issue("--group", "hq/gd", "--site", "gd-a")
	g.gd.extra += fmt.Sprintf("http:\n  listen: %s\n  hosts: [fanout.example.com]\n  tls: {cert: %s/tls.crt, key: %[2]s/tls.key}\n"+
		"oidc: {issuer: %q, clientID: %s}\nwebhook: {secretFile: %s}\n", g.gd.http, page, g.issuer.URL, logintest.ClientID, write("secret", gridSecret))
	g.gd.start()
	t.Cleanup(g.gd.stop)
	g.admin = userFlags(g.issue("--user", "admin"))
	roles := write("roles.yaml", gridRoles)
	eventually(t, "roles apply at headquarters", func() error {
		if out, code := g.hq.ctl(append(g.admin, "access", "apply", "-f", roles)...); code != 0 {
			return errors.New(string(out))
		}
		return nil
	})
	eventually(t, "roles apply in the province", func() error {
		if out, _ := g.gd.ctl(append(g.admin, "access", "list")...); !strings.Contains(string(out), "approver") {
			return errors.New(string(out))
		}
		return nil
	})
	waitServes(t, g.gd, "app/web:1", push(t, g.hq, "app/web:1", image(t, 1<<10, 1)))
	return g
}

// TestGrid calls every method and every HTTP route of an agent in a province as everybody who may reach it, and
// compares who is answered with testdata/grid.txt. An empty request changes nothing.
func TestGrid(t *testing.T) {
	t.Parallel()
	g := newGridTree(t)
	var grid strings.Builder
	g.methods(&grid)
	grid.WriteString("\n")
	g.routes(&grid)
	var lines []string
	for line := range strings.Lines(grid.String()) {
		lines = append(lines, strings.TrimRight(line, " \n"))
	}
	got := strings.Join(lines, "\n") + "\n"
	const file = "testdata/grid.txt"
	if *rewriteGrid {
		if err := os.WriteFile(file, []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(string(want), got); diff != "" {
		t.Errorf("-want +got (to accept it: go test ./integration -run TestGrid -args -rewrite):\n%s", diff)
	}
}

// caller calls gRPC methods.
type caller struct {
	name string
	conn *grpc.ClientConn
}

// connects returns whether an agent answers a caller at all. A refused certificate ends the connection with one of
// several errors.
func (c caller) connects(ctx context.Context) bool {
	err := c.conn.Invoke(ctx, adminv1.AdminService_Version_FullMethodName, &adminv1.VersionRequest{}, &adminv1.VersionResponse{})
	return status.Code(err) != codes.Unavailable
}

// callers returns everybody who calls the province.
func (g *gridTree) callers() []caller {
	g.t.Helper()
	ended := g.t.TempDir() // fanoutctl does not issue a certificate that has ended
	if err := identity.Issue(g.ca, identity.ID{User: "admin"}, identity.IssueOptions{TTL: time.Nanosecond, OutDir: ended}); err != nil {
		g.t.Fatal(err)
	}
	var all []caller
	add := func(name string, conn *grpc.ClientConn) { all = append(all, caller{name, conn}) }
	with := func(name string, cert *tls.Certificate) { add(name, dialAs(g.t, g.gd.fabric, cert)) }
	issued := func(name string, args ...string) { with(name, certificate(g.t, g.issue(args...))) }
	with("nobody", nil)
	add("joining", dialWith(g.t, g.gd.fabric, &tls.Config{InsecureSkipVerify: true, MinVersion: tls.VersionTLS13, NextProtos: []string{join.Protocol}}))
	with("ended", certificate(g.t, ended))
	with("foreign", certificate(g.t, newAuthority(g.t)("--user", "admin")))
	issued("revoked", "--user", "revoked")
	issued("lost-site", "--group", "hq/gd", "--site", "lost")
	revoked := all[len(all)-2:]
	issued("city", "--group", "hq/gd/sz", "--site", "sz-a")
	issued("sibling", "--group", "hq/hn", "--site", "hn-a")
	issued("member", "--group", "hq/gd", "--site", "gd-a")
	issued("parent", "--group", "hq", "--site", "hq-a")
	for _, name := range gridPeople {
		issued(name, "--user", name)
	}
	g.issuer.Person(time.Hour, "admin@example.com")
	add("login", dialBearer(g.t, g.gd.fabric, g.issuer.Token(nil)))
	add("login-end", dialBearer(g.t, g.gd.fabric, g.issuer.Token(map[string]any{"exp": 1})))
	for _, c := range revoked {
		if !c.connects(g.t.Context()) {
			g.t.Errorf("%s is refused before the revocation", c.name)
		}
	}
	for _, args := range [][]string{{"user", "revoked"}, {"site", "lost", "--group", "hq/gd"}} {
		if out, code := g.hq.ctl(append(g.admin, append([]string{"ca", "revoke"}, args...)...)...); code != 0 {
			g.t.Fatalf("revoke %v: exit %d: %s", args, code, out)
		}
	}
	eventually(g.t, "two certificates are revoked", func() error {
		for _, c := range revoked {
			if c.connects(g.t.Context()) {
				return fmt.Errorf("%s is answered", c.name)
			}
		}
		return nil
	})
	return all
}

// methods writes who is answered by which method.
func (g *gridTree) methods(grid io.Writer) {
	g.t.Helper()
	callers := g.callers()
	fmt.Fprintf(grid, "%-42s", "method")
	connected := make([]bool, len(callers))
	for i, c := range callers {
		fmt.Fprintf(grid, " %-9s", c.name)
		connected[i] = c.connects(g.t.Context())
	}
	for _, method := range slices.Sorted(maps.Keys(access.Methods)) {
		fmt.Fprintf(grid, "\n%-42s", strings.TrimPrefix(method, "/fanout."))
		answers := slices.Repeat([]string{"-"}, len(callers))
		var asking sync.WaitGroup // all at once, because some methods wait before they answer
		for i, c := range callers {
			if connected[i] {
				asking.Go(func() { answers[i] = answered(g.t, c.conn, method) })
			}
		}
		asking.Wait()
		for _, answer := range answers {
			fmt.Fprintf(grid, " %-9s", answer)
		}
	}
	fmt.Fprintln(grid)
}

// answered returns "yes" if an agent does what an empty request asks, or refuses it for another reason than who
// asks, and "no" if it refuses the caller.
func answered(t testing.TB, conn *grpc.ClientConn, method string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), waitLimit)
	defer cancel()
	// Every method can be called like one with two streams.
	stream, err := conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}, method)
	if err == nil {
		if err = stream.SendMsg(&emptypb.Empty{}); err == nil || errors.Is(err, io.EOF) {
			_ = stream.CloseSend()
			err = stream.RecvMsg(&emptypb.Empty{})
		}
	}
	switch code := status.Code(err); {
	case err == nil, errors.Is(err, io.EOF):
		return "yes"
	case code == codes.PermissionDenied, code == codes.Unauthenticated, code == codes.Unimplemented:
		return "no"
	case code == codes.DeadlineExceeded:
		t.Errorf("%s did not answer", method)
		return "hangs"
	}
	return "yes"
}
