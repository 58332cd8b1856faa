package ui

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/pkg/web"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// counter counts changes.
type counter struct {
	web.Changes
	made int
}

func (c *counter) Make(context.Context, web.Change) error {
	c.made++
	return nil
}

// TestGuard: only the page of the browser that had the secret first may read and act.
func TestGuard(t *testing.T) {
	changes := &counter{}
	s, err := New(&web.Reader{User: "alice", Fabric: Agent{}, Changes: changes})
	if err != nil {
		t.Fatal(err)
	}
	const approve, own = "POST /api/v1/actions/approve?rollout=r1", "127.0.0.1:7403"
	for _, c := range []struct {
		what, request, host, key, header string
		code                             int
	}{
		{"the empty page", "GET /", own, "", "Sec-Fetch-Site: cross-site", 200},
		{"no key", "GET /api/v1/session", own, "", "", 401},
		{"a watch without a key", "GET /api/v1/watch?feed=tree", own, "", "", 401},
		{"a change without a key", approve, own, "", "", 401},
		{"the secret is not the key", approve, own, s.secret, "", 401},
		{"the key in the address", approve + "&key=" + s.key, own, "", "", 401},
		{"no secret", "POST /login", own, "", "", 403},
		{"a wrong secret", "POST /login", own, s.key, "", 403},
		{"the secret from another origin", "POST /login", own, s.secret, "Sec-Fetch-Site: same-site", 403},
		{"the secret", "POST /login", own, s.secret, "", 200},
		{"the secret again", "POST /login", own, s.secret, "", 403},
		{"the key", "GET /api/v1/session", own, s.key, "", 200},
		{"a forwarded port", "GET /api/v1/session", "localhost:8000", s.key, "", 200},
		{"another name for this machine", "GET /api/v1/session", "localhost.example.com:7403", s.key, "Sec-Fetch-Site: same-origin", 421},
		{"another port reads", "GET /api/v1/session", own, s.key, "Sec-Fetch-Site: same-site", 403},
		{"another port acts", approve, own, s.key, "Origin: http://127.0.0.1:8000", 403},
		{"a sandboxed frame acts", approve, own, s.key, "Origin: null", 403},
		{"a preflight", "OPTIONS /api/v1/actions/approve", own, "", "Sec-Fetch-Site: cross-site", 403},
		{"the page acts", approve, own, s.key, "Origin: http://" + own, 200},
	} {
		method, path, _ := strings.Cut(c.request, " ")
		w, r := httptest.NewRecorder(), httptest.NewRequest(method, "http://"+c.host+path, nil)
		r.Header.Set(keyHeader, c.key)
		if name, value, ok := strings.Cut(c.header, ": "); ok {
			r.Header.Set(name, value)
		}
		s.ServeHTTP(w, r)
		admitted := path == "/login" && c.code == http.StatusOK
		if w.Code != c.code || strings.Contains(w.Body.String(), s.key) != admitted || strings.Contains(w.Body.String(), s.secret) {
			t.Errorf("%s: %d %s, want %d", c.what, w.Code, w.Body, c.code)
		}
		if w.Header().Get("Set-Cookie")+w.Header().Get("Access-Control-Allow-Origin") != "" {
			t.Errorf("%s: %v", c.what, w.Header())
		}
	}
	if changes.made != 1 {
		t.Errorf("%d changes were made, want 1", changes.made)
	}
}

func TestMay(t *testing.T) {
	table := &catalogv1.Access{Bindings: []*catalogv1.AccessBinding{
		{Role: "approver", Users: []string{"carol", "ci"}, Teams: []string{"release"}},
		{Role: "publisher", Users: []string{"ci"}, Repositories: []string{"app/**"}},
		{Role: "operator", Users: []string{"bob"}, Groups: []string{"hq/gd/**"}},
	}}
	rollout := &catalogv1.Rollout{Actor: "ci", Items: []*catalogv1.RolloutItem{{Repository: "app/web"}}}
	steer := func(verb string) web.Change {
		return web.Change{Verb: verb, Method: adminv1.AdminService_SteerRollout_FullMethodName, Request: &adminv1.SteerRolloutRequest{Verb: verb}}
	}
	settle := func(ref string) web.Change {
		return web.Change{Method: adminv1.AdminService_SettleConflict_FullMethodName, Request: &adminv1.SettleConflictRequest{Ref: ref}}
	}
	override := func(group string) web.Change {
		return web.Change{Method: adminv1.AdminService_OverrideRate_FullMethodName, Request: &adminv1.OverrideRateRequest{Group: group}}
	}
	for _, c := range []struct {
		user   string
		change web.Change
		want   bool
	}{
		{"carol", steer("approve"), true}, {"carol", steer("rollback"), false}, {"oidc:dan", steer("approve"), true},
		{"ci", steer("approve"), false}, {"ci", steer("rollback"), true},
		{"ci", settle("app/web:1"), true}, {"ci", settle("base/os:1"), false},
		{"bob", override("hq/gd/sz"), true}, {"bob", override("hq/hn"), false}, {"bob", steer("approve"), false},
	} {
		if got := isAllowed(&adminv1.AccessResponse{Access: table, Caller: c.user}, "hq", rollout, c.change); got != c.want {
			t.Errorf("%s, %v: %t", c.user, c.change.Request, got)
		}
	}
}

func TestMay_Promote(t *testing.T) {
	roles := &adminv1.AccessResponse{Caller: "ci", Access: &catalogv1.Access{Bindings: []*catalogv1.AccessBinding{
		{Role: "publisher", Users: []string{"ci"}, Repositories: []string{"app/**"}},
	}}}
	for _, c := range []struct {
		group, repository string
		want              bool
	}{{"hq", "app/web", true}, {"hq", "base/os", false}, {"hq/gd", "app/web", false}} {
		req := &adminv1.StartRolloutRequest{Refs: []string{c.repository}}
		change := web.Change{Method: adminv1.AdminService_StartRollout_FullMethodName, Request: req}
		if got := isAllowed(roles, c.group, nil /* rollout */, change); got != c.want {
			t.Errorf("%s at %s: %t", c.repository, c.group, got)
		}
	}
}
