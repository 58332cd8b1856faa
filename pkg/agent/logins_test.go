package agent

import (
	"context"
	"io"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/internal/auth/login"
	"github.com/fanout-io/fanout/internal/auth/login/logintest"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/calls"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
	"github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

func withToken(ctx context.Context, token string) context.Context {
	return metadata.AppendToOutgoingContext(ctx, "authorization", "Bearer "+token)
}

// TestLogins: a valid token opens the admin service to a person, and nothing else. Without one, nothing is answered.
func TestLogins(t *testing.T) { inWorld(t, testLogins) }

func testLogins(t *testing.T) {
	issuer := logintest.NewAt(t, listen(t))
	issuer.Person(time.Hour, "carol@example.com", "release")
	s := runSecuredAs(t, identity.ID{Group: "hq", Site: "hq-a"}, // a group without a parent would wait for its roles
		func(c *config.Config) {
			c.OIDC = config.OIDC{Issuer: issuer.URL, ClientID: logintest.ClientID, Scopes: "email groups"}
		})
	conn := s.bearer()
	admin := adminv1.NewAdminServiceClient(conn)
	for name, tt := range map[string]struct{ token, want string }{
		"none":           {"", "you are not logged in"},
		"ended":          {issuer.Token(map[string]any{"exp": 1}), "this login ended at 1970-01-01T00:00:01Z; log in again"},
		"wrong audience": {issuer.Token(map[string]any{"aud": "shop"}), "for the application shop, not for fanout"},
		"foreign":        {issuer.Token(map[string]any{"iss": "https://evil.example.com"}), "is trusted here"},
	} {
		_, err := admin.Access(withToken(t.Context(), tt.token), &adminv1.AccessRequest{})
		st := status.Convert(err)
		if st.Code() != codes.Unauthenticated || !strings.Contains(st.Message(), tt.want) {
			t.Errorf("%s: %v, want %q", name, err, tt.want)
		}
		if d := st.Details(); len(d) != 1 || d[0].(*adminv1.LoginRequired).GetIssuer() != issuer.URL {
			t.Errorf("%s: the answer doesn't say where to log in: %v", name, d)
		} else if got := d[0].(*adminv1.LoginRequired).GetScopes(); got != "email groups" {
			t.Errorf("%s: the answer has the scopes %q", name, got)
		}
	}
	ctx := withToken(t.Context(), issuer.Token(nil))
	if r, err := admin.Access(ctx, &adminv1.AccessRequest{}); err != nil || r.GetCaller() != "oidc:carol@example.com" {
		t.Errorf("with a token: %v, %v", r, err)
	} else if teams := r.GetCallerDetails().GetTeams(); len(teams) != 1 || teams[0] != "release" {
		t.Errorf("her teams are %q", teams)
	}
	if _, err := admin.SetFreeze(ctx, &adminv1.SetFreezeRequest{}); status.Code(err) != codes.PermissionDenied || !strings.Contains(err.Error(), "until roles apply") {
		t.Errorf("she froze the group before roles apply: %v", err)
	}
	tree, err := admin.Tree(ctx, &adminv1.TreeRequest{})
	if err == nil {
		_, err = tree.Recv()
	}
	if err != nil {
		t.Errorf("she can't view: %v", err)
	}
	if _, err := treev1.NewTreeServiceClient(conn).Identify(ctx, &treev1.IdentifyRequest{}); status.Code(err) != codes.Unimplemented {
		t.Errorf("a service for agents answered a person: %v", err)
	}
	if _, err := s.clientAs(identity.ID{Group: "hq/gd", Site: "gd-b"}).Identify(t.Context(), &treev1.IdentifyRequest{}); err != nil {
		t.Errorf("an agent on the same port: %v", err)
	}
	logged, err := s.Calls.Calls(time.Time{}, func(calls.Call) bool { return true })
	if err != nil || len(logged) != 1 || logged[0].Identity != issuer.URL+" id-carol@example.com" || logged[0].Result != "denied" {
		t.Errorf("the log of calls has %+v, %v", logged, err)
	}
}

// TestLogins_Strict: the port needs a certificate from everybody who does not log in, and from everybody if nobody can.
func TestLogins_Strict(t *testing.T) { inWorld(t, testLoginsStrict) }

func testLoginsStrict(t *testing.T) {
	issuer := logintest.NewAt(t, listen(t))
	open := runSecured(t, func(c *config.Config) { c.OIDC = config.OIDC{Issuer: issuer.URL, ClientID: logintest.ClientID} })
	closed := runSecured(t)
	for _, s := range []*secured{open, closed} {
		conn, err := dialTLS(t, s.Config.Fabric.Listen, "h2")
		if err == nil {
			_, err = io.ReadAll(conn)
			_ = conn.Close()
		}
		if err == nil || !strings.Contains(err.Error(), "certificate required") {
			t.Errorf("without a certificate: %v", err)
		}
	}
	_, err := adminv1.NewAdminServiceClient(closed.bearer()).Version(withToken(t.Context(), "x"), &adminv1.VersionRequest{})
	if err == nil || !strings.Contains(err.Error(), identity.ErrNoLogin.Error()) {
		t.Errorf("an agent without oidc: %v", err)
	}
	silent, err := dialTLS(t, open.Config.Fabric.Listen, login.Protocol)
	must(t, err)
	defer silent.Close()
	expectEnd(t, "a silent login", silent)
}
