package registry_test

import (
	"bytes"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"golang.org/x/crypto/bcrypt"

	"github.com/fanout-io/fanout/internal/probe"
	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// closedRepositories need a login. The last two have names that look like a route of the public repository shop.
var closedRepositories = []string{"payroll/app", "legal/app", "shop/manifests/secret", "shop/blobs"}

// closedRegistry is an embedded registry with one image in each of some repositories.
type closedRegistry struct {
	t      *testing.T
	url    string
	own    *registry.Client
	images map[string]registrytest.Image
	pulls  atomic.Pointer[registry.EmbeddedPulls]
}

func hashOf(t testing.TB, secret string) []byte {
	t.Helper()
	hash, err := bcrypt.GenerateFromPassword([]byte(secret), bcrypt.MinCost)
	must(t, err)
	return hash
}

// setAccounts closes everything but shop and shop/web. The accounts may pull payroll/app.
func (c *closedRegistry) setAccounts(accounts map[string][][]byte) {
	c.pulls.Store(&registry.EmbeddedPulls{
		NeedsLogin: func(repo string) bool { return repo != "shop" && repo != "shop/web" },
		Accounts:   accounts,
		MayPull:    func(_, repo string) bool { return repo == "payroll/app" },
	})
}

func newClosedRegistry(t *testing.T, cfg registry.EmbeddedConfig) *closedRegistry {
	c := &closedRegistry{t: t, images: map[string]registrytest.Image{}}
	c.setAccounts(map[string][][]byte{"robot$nodes": {hashOf(t, "first"), hashOf(t, "second")}})
	cfg.Pulls, cfg.Group = c.pulls.Load, "hq/gd"
	cfg.WhyMissing = func(string, string) string { return "it is staged" }
	e := embedded(t, cfg)
	var err error
	c.own, err = e.Client(registry.Config{})
	must(t, err)
	t.Cleanup(c.own.CloseIdle)
	c.url = e.URL()
	for i, repo := range append([]string{"shop", "shop/web"}, closedRepositories...) {
		c.images[repo] = registrytest.NewImage(uint64(i), []byte("the layer of "+repo))
		registrytest.Push(t, c.own, repo, "1", c.images[repo])
	}
	return c
}

// caller is a kind of client.
type caller struct {
	name           string
	user, password string
	token          string // sent in place of the password
	transport      http.RoundTripper
}

func (c *closedRegistry) send(who caller, method, path string, body []byte) (status int, text string) {
	c.t.Helper()
	req, err := http.NewRequestWithContext(c.t.Context(), method, c.url+path, bytes.NewReader(body))
	must(c.t, err)
	req.Header.Set("Accept", registry.MediaTypeOCIManifest)
	req.Header.Set("Content-Type", registry.MediaTypeOCIManifest)
	if method == http.MethodPost && path == "/token" {
		req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	}
	if who.token != "" {
		req.Header.Set("Authorization", "Bearer "+who.token)
	} else if who.user != "" {
		req.SetBasicAuth(who.user, who.password)
	}
	resp, err := who.transport.RoundTrip(req)
	must(c.t, err)
	content, err := io.ReadAll(resp.Body)
	must(c.t, errors.Join(err, resp.Body.Close()))
	if resp.StatusCode == http.StatusUnauthorized && resp.Header.Get("WWW-Authenticate") == "" {
		c.t.Errorf("%s: %s %s does not say how to log in", who.name, method, path)
	}
	return resp.StatusCode, string(content)
}

// withToken returns the client after it has exchanged its password for a token, as docker and Podman do.
func (c *closedRegistry) withToken(who caller, method, path string, form url.Values) caller {
	c.t.Helper()
	status, text := c.send(who, method, path, []byte(form.Encode()))
	var answer struct{ Token string }
	if err := json.Unmarshal([]byte(text), &answer); err != nil || answer.Token == "" {
		c.t.Fatalf("%s gets no token: %d %s", who.name, status, text)
	}
	who.name, who.token = who.name+", with a token", answer.Token
	return who
}

func isRefusal(status int) bool {
	return status == http.StatusUnauthorized || status == http.StatusForbidden
}

func (c *closedRegistry) layer(repo string) string {
	return registry.DigestOf([]byte("the layer of " + repo))
}

// checkReads tries each route that reads a repository.
func (c *closedRegistry) checkReads(who caller, repo string, allowed bool) {
	c.t.Helper()
	digest := c.images[repo].Manifest.Digest
	for _, route := range []struct {
		method, path string
		status       int
		text         string // that only an allowed client gets
	}{
		{"GET", "manifests/1", 200, c.layer(repo)},
		{"HEAD", "manifests/1", 200, ""},
		{"GET", "manifests/" + digest, 200, c.layer(repo)},
		{"GET", "manifests/2", 404, "it is staged"},
		{"GET", "blobs/" + c.layer(repo), 200, "the layer of"},
		{"HEAD", "blobs/" + c.layer(repo), 200, ""},
		{"GET", "tags/list", 200, `"1"`},
		{"GET", "referrers/" + digest, 200, registry.MediaTypeOCIIndex},
		{"GET", "manifests/" + strings.Replace(digest, ":", "-", 1), 404, "MANIFEST_UNKNOWN"}, // the referrers' tag
		{"GET", "blobs/uploads/00000000-0000-0000-0000-000000000000", 404, "BLOB_UPLOAD"},
	} {
		status, text := c.send(who, route.method, "/v2/"+repo+"/"+route.path, nil)
		served := status == route.status && strings.Contains(text, route.text)
		leaks := route.text != "" && strings.Contains(text, route.text)
		if allowed && !served || !allowed && (!isRefusal(status) || leaks) {
			c.t.Errorf("%s: %s %s/%s, allowed %t: got %d %s", who.name, route.method, repo, route.path, allowed, status, text)
		}
	}
}

// checkWrites tries each route that changes a repository.
func (c *closedRegistry) checkWrites(who caller, repo string, allowed bool) {
	c.t.Helper()
	unknown := registry.DigestOf([]byte("unknown"))
	for _, route := range []struct{ method, path string }{
		{"POST", "blobs/uploads/"},
		{"PATCH", "blobs/uploads/00000000-0000-0000-0000-000000000000"},
		{"PUT", "blobs/uploads/00000000-0000-0000-0000-000000000000?digest=" + unknown},
		{"DELETE", "blobs/uploads/00000000-0000-0000-0000-000000000000"},
		{"PUT", "manifests/other"},
		{"DELETE", "manifests/other"},
		{"DELETE", "manifests/" + unknown},
		{"DELETE", "blobs/" + unknown},
	} {
		status, text := c.send(who, route.method, "/v2/"+repo+"/"+route.path, c.images[repo].Manifest.Content)
		if isRefusal(status) == allowed {
			c.t.Errorf("%s: %s %s/%s, allowed %t: got %d %s", who.name, route.method, repo, route.path, allowed, status, text)
		}
	}
}

// checkDetours tries to read a closed repository through a public one, and through other spellings of its name.
func (c *closedRegistry) checkDetours(who caller, repo string) {
	c.t.Helper()
	layer, image := c.layer(repo), c.images[repo].Manifest
	for _, route := range []struct{ method, path string }{
		{"POST", "shop/web/blobs/uploads/?mount=" + layer + "&from=" + repo},
		{"POST", "shop/web/blobs/uploads/?mount=" + layer + "&from=shop&from=" + repo},
		{"POST", "shop/web/blobs/uploads/?mount=" + layer},
		{"PUT", "shop/web/manifests/stolen"},
		{"GET", "shop/web/blobs/" + layer},
		{"HEAD", "shop/web/blobs/" + layer},
		{"GET", "shop/web/manifests/" + image.Digest},
		{"GET", "shop/web/../../" + repo + "/blobs/" + layer},
		{"GET", "shop/web/blobs/..%2F..%2F..%2F" + repo + "/blobs/" + layer},
		{"GET", strings.ToUpper(repo[:1]) + repo[1:] + "/blobs/" + layer},
		{"GET", repo + "/blobs/" + layer + "/"},
	} {
		status, text := c.send(who, route.method, "/v2/"+route.path, image.Content)
		if status == http.StatusOK || status == http.StatusCreated {
			c.t.Errorf("%s: %s %s: got %d %s", who.name, route.method, route.path, status, text)
		}
	}
}

// checkCatalog reads the catalog one name at a time, so that the pages show a hidden name, too.
func (c *closedRegistry) checkCatalog(who caller, want []string) {
	c.t.Helper()
	var got []string
	for last := ""; ; last = got[len(got)-1] {
		_, text := c.send(who, "GET", "/v2/_catalog?n=1&last="+last, nil)
		var page struct{ Repositories []string }
		if _ = json.Unmarshal([]byte(text), &page); len(page.Repositories) == 0 {
			break
		}
		got = append(got, page.Repositories...)
	}
	if !slices.Equal(slices.Sorted(slices.Values(got)), slices.Sorted(slices.Values(want))) {
		c.t.Errorf("%s: the catalog has %v, want %v", who.name, got, want)
	}
}

// rights says what a client may do.
type rights struct {
	reads, writes []string
	loggedIn      bool // /v2/ and the catalog accept it
}

// TestEmbedded_Pulls tries each route with each kind of client, under each registry.auth.
func TestEmbedded_Pulls(t *testing.T) {
	t.Parallel()
	d := newDomain(t)
	file := users(t, filepath.Join(t.TempDir(), "users"), "alice", "secret")
	public := []string{"shop", "shop/web"}
	all := slices.Concat(public, closedRepositories)
	withoutAuth := registry.EmbeddedConfig{TLS: d.secure(registry.EmbeddedAuth{}).TLS}
	withoutAuth.TLS.ClientAuth = tls.NoClientCert
	for _, tt := range []struct {
		name    string
		cfg     registry.EmbeddedConfig
		anybody rights
	}{
		{"a city", d.secure(registry.EmbeddedAuth{AnonymousPull: true}), rights{reads: public}},
		{"headquarters", d.secure(registry.EmbeddedAuth{AnonymousPull: true, Htpasswd: file}), rights{reads: public}},
		{"passwords only", d.secure(registry.EmbeddedAuth{Htpasswd: file}), rights{}},
		{"no auth", withoutAuth, rights{reads: public, writes: public}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			c, plain := newClosedRegistry(t, tt.cfg), d.transport(nil)
			account := rights{reads: append([]string{"payroll/app"}, tt.anybody.reads...), writes: tt.anybody.writes, loggedIn: true}
			everything, user, certified := rights{reads: all, writes: all, loggedIn: true}, tt.anybody, tt.anybody
			if tt.cfg.Auth != nil {
				certified = everything
				if tt.cfg.Auth.Htpasswd != "" {
					user = everything
				}
			}
			type client struct {
				caller
				rights
			}
			login := func(name, user, password string) caller {
				return caller{name: name, user: user, password: password, transport: plain}
			}
			clients := []client{
				{login("no login", "", ""), tt.anybody},
				{login("first secret", "robot$nodes", "first"), account},
				{login("second secret", "robot$nodes", "second"), account},
				{login("wrong secret", "robot$nodes", "third"), tt.anybody},
				{login("unknown account", "robot$elsewhere", "first"), tt.anybody},
				{login("user", "alice", "secret"), user},
				{caller{name: "made-up token", token: "cm9ib3Qkbm9kZXM.9999999999.AAAA", transport: plain}, tt.anybody},
				{caller{name: "user certificate", transport: d.transport(d.issue(identity.ID{User: "carol"}))}, certified},
				{caller{name: "site certificate", transport: d.transport(d.issue(identity.ID{Group: "hq", Site: "hq-a"}))}, tt.anybody},
			}
			if len(tt.anybody.reads) > 0 { // otherwise the registry asks for the password itself
				for _, who := range clients[:6] {
					who.caller, who.loggedIn = c.withToken(who.caller, "GET", "/token?scope=repository:shop/web:pull", nil), true
					clients = append(clients, who)
				}
				oauth := url.Values{"grant_type": {"password"}, "username": {"robot$nodes"}, "password": {"first"},
					"scope": {"repository:payroll/app:pull"}}
				clients = append(clients, client{c.withToken(login("OAuth", "", ""), "POST", "/token", oauth), account})
			}
			for _, who := range clients {
				c.check(who.caller, who.rights, all)
			}
		})
	}
}

// check tries all routes with one client.
func (c *closedRegistry) check(who caller, may rights, repos []string) {
	c.t.Helper()
	for _, repo := range repos {
		reads := slices.Contains(may.reads, repo)
		c.checkReads(who, repo, reads)
		c.checkWrites(who, repo, slices.Contains(may.writes, repo))
		if !reads && slices.Contains(closedRepositories, repo) {
			c.checkDetours(who, repo)
		}
	}
	if status, text := c.send(who, "GET", "/v2/", nil); (status == http.StatusOK) != may.loggedIn {
		c.t.Errorf("%s: /v2/: got %d %s", who.name, status, text)
	}
	if may.loggedIn {
		c.checkCatalog(who, may.reads)
	} else {
		c.checkCatalog(who, nil)
	}
	status, text := c.send(who, "GET", fmt.Sprintf("/v2/%s/manifests/%s", probe.Repository, probe.NewTag("hq/gd")), nil)
	if (status == http.StatusOK) != (len(may.reads) > 0) {
		c.t.Errorf("%s: the probe: got %d %s", who.name, status, text)
	}
}

// TestEmbedded_ChangedAccounts: a token lives as long as the secret for which it was given.
func TestEmbedded_ChangedAccounts(t *testing.T) {
	t.Parallel()
	d := newDomain(t)
	c := newClosedRegistry(t, d.secure(registry.EmbeddedAuth{AnonymousPull: true}))
	first, second := hashOf(t, "first"), hashOf(t, "second")
	c.setAccounts(map[string][][]byte{"nodes": {first}})
	password := caller{name: "password", user: "nodes", password: "first", transport: d.transport(nil)}
	const tokenPath = "/token?scope=repository:payroll/app:pull"
	token := c.withToken(password, "GET", tokenPath, nil)

	c.setAccounts(map[string][][]byte{"nodes": {first, second}})
	c.checkReads(token, "payroll/app", true)

	c.setAccounts(map[string][][]byte{"nodes": {second}})
	c.checkReads(token, "payroll/app", false)
	c.checkReads(password, "payroll/app", false)
	if status, text := c.send(password, "GET", tokenPath, nil); status != http.StatusUnauthorized || !strings.Contains(text, "is wrong") {
		t.Errorf("a token for the revoked secret: got %d %s", status, text)
	}
	c.withToken(password, "GET", "/token?scope=repository:"+probe.Repository+":pull", nil) // so that the node can be checked

	c.pulls.Store(nil)
	c.checkReads(password, "legal/app", true)
	if status, text := c.send(caller{transport: d.transport(nil)}, "GET", "/v2/", nil); status != http.StatusOK {
		t.Errorf("/v2/ without rules: got %d %s", status, text)
	}
}
