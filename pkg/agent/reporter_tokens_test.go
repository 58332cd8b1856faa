package agent

import (
	"fmt"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/fanout-io/fanout/internal/auth/reporter"
	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/calls"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/setup"
	"github.com/fanout-io/fanout/pkg/config"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

func dialReporter(t *testing.T, a *Agent, token reporter.Token) *grpc.ClientConn {
	return dialGRPC(t, a.Config.Fabric.Listen, token.ClientTLS())
}

// reportShop reports that the cluster "shop" runs an image of each repository.
func reportShop(t *testing.T, conn grpc.ClientConnInterface, repositories ...string) (*adminv1.ReportClusterResponse, error) {
	req := &adminv1.ReportClusterRequest{Cluster: "shop"}
	for _, name := range repositories {
		req.Images = append(req.Images, &adminv1.ReportedImage{Name: name, Digest: "sha256:" + strings.Repeat("a", 64), State: "healthy"})
	}
	return adminv1.NewAdminServiceClient(conn).ReportCluster(t.Context(), req)
}

func waitTokenReports(t *testing.T, a *Agent, token reporter.Token) {
	t.Helper()
	eventually(t, "a report at "+a.Config.Site, func() error {
		conn := dialReporter(t, a, token)
		defer conn.Close()
		_, err := reportShop(t, conn, "app/web")
		return err
	})
}

func requireTokenUnknown(t *testing.T, conn *grpc.ClientConn) {
	t.Helper()
	if _, err := reportShop(t, conn); !strings.Contains(fmt.Sprint(err), reporter.ErrUnknownToken.Error()) {
		t.Fatalf("a report to %s: %v", conn.Target(), err)
	}
}

func createReporterToken(t *testing.T, c adminv1.AdminServiceClient, group string) reporter.Token {
	t.Helper()
	token := reporter.NewToken()
	eventually(t, "a token for "+group, func() error {
		_, err := c.CreateToken(t.Context(), &adminv1.CreateTokenRequest{Group: group, Reporter: token.Stored("shop")})
		return err
	})
	return token
}

// TestReporterToken: a token reports at each member of its group, also without headquarters, and does nothing else.
func TestReporterToken(t *testing.T) { inWorld(t, testReporterToken) }

func testReporterToken(t *testing.T) {
	f := newIssuingFabric(t, time.Hour)
	setRoles(t, f.server(), role("admin", "alice"), role("operator", "bob", "hq/gd/**"))
	a, b, city := f.join("hq/gd", "gd-a"), f.join("hq/gd", "gd-b"), f.join("hq/gd/sz", "sz-a")
	bob := f.userClient("bob", f.hq)
	token, ofCity := createReporterToken(t, bob, "hq/gd"), createReporterToken(t, bob, "hq/gd/sz")
	requireTokenUnknown(t, dialReporter(t, f.hq.Agent, token))
	requireTokenUnknown(t, dialReporter(t, city.Agent, token))
	requireTokenUnknown(t, dialReporter(t, a.Agent, ofCity))
	list, err := bob.Tokens(t.Context(), &adminv1.TokensRequest{Group: "hq/gd"})
	if got := list.GetReporters(); err != nil || len(got) != 1 || got[0].CreatedBy != "bob" || got[0].AgentSeed != nil {
		t.Fatalf("the list: %v, %v", list, err)
	}

	f.hq.stop()
	a.stop()
	a.start()
	waitTokenReports(t, city.Agent, ofCity)
	for _, s := range []*joinedSite{a, b} {
		waitTokenReports(t, s.Agent, token)
		c := adminv1.NewAdminServiceClient(dialReporter(t, s.Agent, token))
		v, err := c.Version(t.Context(), &adminv1.VersionRequest{Members: true, Confirm: true})
		if err != nil || v.Unavailable != "" || v.Version != "" || v.MemberAddresses != nil {
			t.Errorf("is %s ready: %v, %v", s.Config.Site, v, err)
		}
	}
	conn := dialReporter(t, a.Agent, token)
	for method := range access.Methods {
		err := conn.Invoke(t.Context(), method, &emptypb.Empty{}, &emptypb.Empty{})
		isAllowed := slices.Contains([]string{"ReportCluster", "Version"}, path.Base(method))
		if isAllowed == (status.Code(err) == codes.PermissionDenied) {
			t.Errorf("%s: %v", method, err)
		}
	}

	_, err = f.userClient("bob", b).DeleteToken(t.Context(), &adminv1.DeleteTokenRequest{Key: list.Reporters[0].Key, Reporter: true})
	must(t, err)
	time.Sleep(time.Second)
	requireTokenUnknown(t, conn)
	requireTokenUnknown(t, dialReporter(t, b.Agent, token))
}

// TestReporterToken_Roles: only the operators of a group manage its tokens, and report without one.
func TestReporterToken_Roles(t *testing.T) { inWorld(t, testReporterTokenRoles) }

func testReporterTokenRoles(t *testing.T) {
	f := newIssuingFabric(t, time.Hour)
	f.join("hq/gd", "gd-a")
	setRoles(t, f.server(), role("admin", "alice"), role("operator", "dora"), role("operator", "bob", "hq/gd/**"), role("viewer", "vera"))
	key := createReporterToken(t, f.userClient("dora", f.hq), "hq").Stored("").Key
	bob, other := f.userClient("bob", f.hq), reporter.NewToken().Stored("other")
	for _, user := range []string{"bob", "vera"} {
		c := f.userClient(user, f.hq)
		_, create := c.CreateToken(t.Context(), &adminv1.CreateTokenRequest{Reporter: other})
		_, remove := c.DeleteToken(t.Context(), &adminv1.DeleteTokenRequest{Key: key, Reporter: true})
		_, report := reportShop(t, f.connOf(user, f.hq))
		for i, err := range []error{create, remove, report} {
			if status.Code(err) != codes.PermissionDenied {
				t.Errorf("call %d of %s: %v", i, user, err)
			}
		}
	}
	if _, err := bob.CreateToken(t.Context(), &adminv1.CreateTokenRequest{Site: "gd-a", Reporter: other}); err == nil {
		t.Error("bob gets a token for headquarters by naming his own site")
	}
	for _, group := range []string{"", "hq"} {
		if list, _ := bob.Tokens(t.Context(), &adminv1.TokensRequest{Group: group}); len(list.GetReporters()) > 0 {
			t.Errorf("bob sees %v", list)
		}
	}

	_, err := reportShop(t, f.connOf("dora", f.hq), "app/web")
	must(t, err)
	logged, err := f.hq.Calls.Calls(time.Time{}, func(c calls.Call) bool { return c.Action == "ReportCluster" })
	if err != nil || len(logged) != 2 || logged[0].Result != calls.Denied || logged[1].Result != calls.Denied {
		t.Errorf("the audit log must have only the refused reports: %+v, %v", logged, err)
	}
}

// TestReporterToken_File: the agent accepts exactly the token that its file has now. A cluster can retire itself with it.
func TestReporterToken_File(t *testing.T) { inWorld(t, testReporterTokenFile) }

func testReporterTokenFile(t *testing.T) {
	file, first, second := filepath.Join(t.TempDir(), "token"), reporter.NewToken(), reporter.NewToken()
	must(t, os.WriteFile(file, []byte(first+"\n"), 0o600))
	s := runSecured(t, func(c *config.Config) { c.Reporter.TokenFile = file })
	waitTokenReports(t, s.Agent, first)

	must(t, os.WriteFile(file, []byte(second), 0o600))
	requireTokenUnknown(t, dialReporter(t, s.Agent, first))
	conn := dialReporter(t, s.Agent, second)
	if r, err := reportShop(t, conn, "app/db"); err != nil || !slices.Equal(r.Dropped, []string{"app/web"}) {
		t.Errorf("a report without the earlier image: %v, %v", r, err)
	}
	for _, want := range []codes.Code{codes.OK, codes.NotFound} {
		_, err := adminv1.NewAdminServiceClient(conn).ReportCluster(t.Context(), &adminv1.ReportClusterRequest{Cluster: "shop", Retire: true})
		if left := s.Node.Catalog().Clusters(); status.Code(err) != want || len(left) > 0 {
			t.Errorf("retiring: %v, want %v; the group has %v", err, want, left)
		}
	}

	must(t, os.WriteFile(file, nil, 0o600))
	requireTokenUnknown(t, conn)
	if err := setup.Check(s.Config, true); !strings.Contains(fmt.Sprint(err), "reporter.tokenFile") {
		t.Errorf("the check of an empty file: %v", err)
	}
}
