package agent

import (
	"crypto/tls"
	"encoding/json"
	"errors"
	"io"
	"maps"
	"net/http"
	"net/http/cookiejar"
	"os/user"
	"strings"
	"testing"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/auth/login/logintest"
	"github.com/fanout-io/fanout/internal/testing/surface"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/calls"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/identity"
)

// reader is a browser.
type reader struct {
	*http.Client
	t   *testing.T
	url string
}

func (s *secured) reader() reader {
	jar, err := cookiejar.New(nil)
	must(s.t, err)
	transport := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}
	s.t.Cleanup(transport.CloseIdleConnections)
	return reader{&http.Client{Jar: jar, Transport: transport}, s.t, "https://" + s.Config.HTTP.Listen}
}

func (r reader) do(method, path, origin string) (int, string) {
	r.t.Helper()
	req, err := http.NewRequestWithContext(r.t.Context(), method, r.url+path, nil)
	must(r.t, err)
	if origin != "" {
		req.Header.Set("Origin", origin)
	}
	resp, err := r.Do(req)
	must(r.t, err)
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	must(r.t, err)
	return resp.StatusCode, string(body)
}

// TestReaders: where people log in to the page, each one sees and does there what their roles allow. It uses
// real sockets, because the log of calls names the user of the agent's socket.
func TestReaders(t *testing.T) {
	t.Parallel()
	issuer := logintest.New(t)
	s := runSecuredAs(t, identity.ID{Group: "hq", Site: "hq-a"}, func(c *config.Config) {
		c.OIDC = config.OIDC{Issuer: issuer.URL, ClientID: logintest.ClientID}
	})
	surface.CheckGrid(t, maps.Keys(s.routes()))
	conn := dialGRPC(t, s.Config.Fabric.Socket, nil)
	roles := &catalogv1.Access{Bindings: []*catalogv1.AccessBinding{
		{Role: "approver", Teams: []string{"release"}},
		{Role: "viewer", Users: []string{"oidc:dan@example.com"}, Groups: []string{"hq/gd/**"}},
		{Role: "viewer", Users: []string{"oidc:eve@example.com"}},
	}}
	eventually(t, "roles apply", func() error { // refused until the new root knows the version of each member
		_, err := adminv1.NewAdminServiceClient(conn).SetAccess(t.Context(), &adminv1.SetAccessRequest{Force: true, Access: roles})
		return err
	})
	as := func(life time.Duration, email string, teams ...string) reader {
		issuer.Person(life, email, teams...)
		r := s.reader()
		if code, page := r.do("GET", "/login", ""); code != http.StatusOK || !strings.Contains(page, `data-login="in"`) {
			t.Fatalf("%s logs in: %d %s", email, code, page)
		}
		return r
	}
	nobody, carol, dan, eve := s.reader(), as(time.Hour, "carol@example.com", "release"), as(time.Hour, "dan@example.com"), as(time.Hour, "eve@example.com")
	const steer = "/api/v1/rollouts/r1/"
	for _, tt := range []struct {
		what         string
		r            reader
		method, path string
		code         int
		want         string
	}{
		{"nobody opens the page", nobody, "GET", "/", 200, `data-login="out"`},
		{"nobody reads", nobody, "GET", "/api/v1/tree", 401, "not logged in"},
		{"nobody watches", nobody, "GET", "/api/v1/watch?feed=tree", 401, "not logged in"},
		{"nobody approves", nobody, "POST", steer + "approve", 401, "not logged in"},
		{"who is she", carol, "GET", "/api/v1/session", 200, "oidc:carol@example.com"},
		{"an approver reads", carol, "GET", "/api/v1/tree", 200, "hq-a"},
		{"an approver's buttons", carol, "GET", steer + "actions", 200, `["approve","reject"]`},
		{"an approver approves", carol, "POST", steer + "approve", 404, "no rollout"},
		{"an approver rolls back", carol, "POST", steer + "rollback", 403, "this needs the role publisher"},
		{"a viewer's buttons", eve, "GET", steer + "actions", 200, `"actions":[]`},
		{"a viewer approves", eve, "POST", steer + "approve", 403, "this needs the role approver"},
		{"a viewer lists the plans", eve, "GET", "/api/v1/plans", 200, `"plans":[]`},
		{"a viewer of another group lists the plans", dan, "GET", "/api/v1/plans", 403, "role viewer"},
		{"an approver asks for a preview", carol, "POST", "/api/v1/actions/preview?ref=a:1", 403, "role publisher"},
		{"a viewer of another group reads", dan, "GET", "/api/v1/tree", 403, "in group hq: this needs the role viewer"},
		{"a viewer of another group asks why", dan, "GET", "/api/v1/why?ref=a:1&site=hq-a", 403, "role viewer"},
		{"a viewer of another group lists images", dan, "GET", "/api/v1/images", 403, "role viewer"},
	} {
		if code, body := tt.r.do(tt.method, tt.path, ""); code != tt.code || !strings.Contains(body, tt.want) {
			t.Errorf("%s: %d %s, want %d and %s", tt.what, code, body, tt.code, tt.want)
		}
	}
	if code, body := carol.do("POST", steer+"approve", "https://evil.example.com"); code != 403 || !strings.Contains(body, "another web site") {
		t.Errorf("another site approved in her name: %d %s", code, body)
	}
	if code, _ := carol.do("POST", "/logout", "https://evil.example.com"); code != 403 {
		t.Errorf("another site logged her out: %d", code)
	}
	logged, err := s.Calls.Calls(time.Time{}, func(c calls.Call) bool { return c.User != "local" })
	if err != nil || len(logged) != 4 {
		t.Fatalf("the log of calls has %+v, %v", logged, err)
	}
	if c := logged[0]; c.User != "oidc:carol@example.com" || c.Action != "SteerRollout approve" || c.Result != calls.Failed || !strings.HasPrefix(c.From, "127.") {
		t.Errorf("the log of calls has %+v", c)
	}
	own, err := s.Calls.Calls(time.Time{}, func(c calls.Call) bool { return c.User == "local" })
	if me, uerr := user.Current(); err != nil || uerr != nil || len(own) == 0 || own[0].From != "socket of "+me.Username {
		t.Errorf("the log of calls has %+v, %v, %v", own, err, uerr)
	}
	if code, _ := carol.do("POST", "/logout", carol.url); code != http.StatusNoContent {
		t.Errorf("logout: %d", code)
	}
	if code, _ := carol.do("GET", "/api/v1/tree", ""); code != 401 {
		t.Errorf("after the logout: %d", code)
	}
	issuer.Person(time.Hour, "fay@example.com", "release")
	issuer.OmitTeams()
	fay := s.reader()
	fay.do("GET", "/login", "")
	if _, body := fay.do("GET", "/api/v1/session", ""); !strings.Contains(body, `"teamsOmitted":true`) {
		t.Errorf("in too many groups, the page gets: %s", body)
	}
	if code, body := fay.do("POST", steer+"approve", ""); code != 403 || !strings.Contains(body, "left out your groups") {
		t.Errorf("in too many groups, she approves: %d %s", code, body)
	}
	s.endedLogin(issuer, as)
}

// endedLogin: a login goes on as long as the issuer renews it.
func (s *secured) endedLogin(issuer *logintest.Issuer, as func(time.Duration, string, ...string) reader) {
	user := func(r reader) string {
		_, body := r.do("GET", "/api/v1/session", "")
		var doc struct{ User string }
		if err := json.Unmarshal([]byte(body), &doc); err != nil {
			s.t.Error(err)
		}
		return doc.User
	}
	fred := as(2*time.Second, "fred@example.com")
	issuer.Person(2*time.Second, "fred.new@example.com")
	eventually(s.t, "the login is renewed", func() error {
		if user(fred) != "oidc:fred.new@example.com" {
			return errors.New("not yet")
		}
		return nil
	})
	issuer.Revoke()
	eventually(s.t, "the login ends", func() error {
		if user(fred) != "" {
			return errors.New("not yet")
		}
		return nil
	})
}
