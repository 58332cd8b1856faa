package registry_test

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/random"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/remote/transport"
	"golang.org/x/crypto/bcrypt"

	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// users writes a file of users, as pairs of names and passwords.
func users(t testing.TB, file string, pairs ...string) string {
	t.Helper()
	var text strings.Builder
	for i := 0; i < len(pairs); i += 2 {
		hash, err := bcrypt.GenerateFromPassword([]byte(pairs[i+1]), bcrypt.MinCost)
		must(t, err)
		text.WriteString(pairs[i] + ":" + string(hash) + "\n")
	}
	must(t, os.WriteFile(file, []byte(text.String()), 0o600))
	return file
}

// domain is a trust domain with the certificates that a test needs.
type domain struct {
	t  testing.TB
	ca string
}

func newDomain(t testing.TB) domain {
	d := domain{t, filepath.Join(t.TempDir(), "ca")}
	must(t, identity.InitCA(d.ca, "example.com"))
	return d
}

func (d domain) issue(id identity.ID) *identity.Source {
	dir := d.t.TempDir()
	must(d.t, identity.Issue(d.ca, id, identity.IssueOptions{OutDir: dir, IPs: []net.IP{net.IPv4(127, 0, 0, 1)}}))
	s, err := identity.Load(identity.Files{Cert: filepath.Join(dir, identity.CertFile),
		Key: filepath.Join(dir, identity.KeyFile), CA: filepath.Join(dir, identity.CACertFile)}, nil)
	must(d.t, err)
	return s
}

// secure returns the configuration of a registry whose certificate is from the domain, and which lets its users
// in.
func (d domain) secure(auth registry.EmbeddedAuth) registry.EmbeddedConfig {
	site := d.issue(identity.ID{Group: "hq", Site: "hq-a"})
	auth.Certificate = func(cs tls.ConnectionState, _ string, _ bool) error {
		id, err := site.Verify(cs)
		if err == nil && !id.IsUser() {
			err = errors.New("only users may log in")
		}
		return err
	}
	return registry.EmbeddedConfig{Auth: &auth, TLS: &tls.Config{
		GetCertificate: site.ServerTLS().GetCertificate, ClientAuth: tls.RequestClientCert,
	}}
}

// transport returns a transport that shows the certificate of id; nil: none.
func (d domain) transport(id *identity.Source) *http.Transport {
	pem, err := os.ReadFile(filepath.Join(d.ca, identity.CACertFile))
	must(d.t, err)
	conf := &tls.Config{RootCAs: x509.NewCertPool()}
	conf.RootCAs.AppendCertsFromPEM(pem)
	if id != nil {
		conf.GetClientCertificate = id.ClientTLS(nil).GetClientCertificate
	}
	tr := &http.Transport{TLSClientConfig: conf}
	d.t.Cleanup(tr.CloseIdleConnections)
	return tr
}

// tries pushes and pulls as clients do, and returns whether each worked.
func tries(t testing.TB, e *registry.Embedded, opts ...remote.Option) (pull, push bool) {
	t.Helper()
	host := strings.SplitN(e.URL(), "://", 2)[1]
	try := func(err error) bool {
		var refusal *transport.Error
		if err != nil && (!errors.As(err, &refusal) || refusal.StatusCode != 401 && refusal.StatusCode != 403) {
			t.Errorf("unexpected error: %v", err)
		}
		return err == nil
	}
	old, err := name.NewTag(host + "/app/web:1")
	must(t, err)
	_, err = remote.Get(old, opts...)
	pull = try(err)
	img, err := random.Image(1<<10, 1)
	must(t, err)
	next, err := name.NewTag(host + "/app/web:2")
	must(t, err)
	return pull, try(remote.Write(next, img, opts...))
}

// TestEmbedded_Auth: who may pull and push, over HTTPS, with each setting.
func TestEmbedded_Auth(t *testing.T) {
	t.Parallel()
	d, other := newDomain(t), newDomain(t)
	file := users(t, filepath.Join(t.TempDir(), "users"), "alice", "secret")
	login := func(user, password string) remote.Option {
		return remote.WithAuth(&authn.Basic{Username: user, Password: password})
	}
	user := identity.ID{User: "carol"}
	clients := []struct {
		name string
		cert *identity.Source
		opt  remote.Option
	}{
		{"no login", nil, remote.WithAuth(authn.Anonymous)},
		{"right password", nil, login("alice", "secret")},
		{"wrong password", nil, login("alice", "wrong")},
		{"unknown user", nil, login("bob", "secret")},
		{"user certificate", d.issue(user), remote.WithAuth(authn.Anonymous)},
		{"site certificate", d.issue(identity.ID{Group: "hq", Site: "hq-a"}), remote.WithAuth(authn.Anonymous)},
		{"foreign certificate", other.issue(user), remote.WithAuth(authn.Anonymous)},
	}
	for _, tt := range []struct {
		name string
		auth registry.EmbeddedAuth
		want map[string]string // by client; the others may do nothing
	}{
		{"passwords", registry.EmbeddedAuth{Htpasswd: file}, map[string]string{
			"right password": "pull push", "user certificate": "pull push"}},
		{"passwords and anonymous pulls", registry.EmbeddedAuth{Htpasswd: file, AnonymousPull: true}, map[string]string{
			"right password": "pull push", "user certificate": "pull push",
			"no login": "pull", "site certificate": "pull", "foreign certificate": "pull",
			"wrong password": "pull", "unknown user": "pull"}},
		{"anonymous pulls", registry.EmbeddedAuth{AnonymousPull: true}, map[string]string{
			"user certificate": "pull push", "no login": "pull", "site certificate": "pull",
			"foreign certificate": "pull", "right password": "pull", "wrong password": "pull", "unknown user": "pull"}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			e := embedded(t, d.secure(tt.auth))
			own, err := e.Client(registry.Config{})
			must(t, err)
			t.Cleanup(own.CloseIdle)
			registrytest.Push(t, own, "app/web", "1", registrytest.NewImage(1, []byte("layer")))
			for _, c := range clients {
				pull, push := tries(t, e, c.opt, remote.WithTransport(d.transport(c.cert)))
				var got []string
				if pull {
					got = append(got, "pull")
				}
				if push {
					got = append(got, "push")
				}
				if got := strings.Join(got, " "); got != tt.want[c.name] {
					t.Errorf("%s: may %q, want %q", c.name, got, tt.want[c.name])
				}
			}
		})
	}
}

// TestEmbedded_UnknownLogin: a login that is meant for another registry counts as none, but only for pulls.
func TestEmbedded_UnknownLogin(t *testing.T) {
	t.Parallel()
	file := users(t, filepath.Join(t.TempDir(), "users"), "alice", "secret")
	e := embedded(t, registry.EmbeddedConfig{Auth: &registry.EmbeddedAuth{Htpasswd: file, AnonymousPull: true}})
	const wrong, pull = "Basic YWxpY2U6bmV4dA==", "scope=repository:app/web:pull" // alice:next
	for _, tt := range []struct {
		method, path, authorization, form string
		status                            int
	}{
		{"GET", "/v2/app/web/manifests/1", wrong, "", 404},
		{"GET", "/v2/app/web/manifests/1", "Bearer foreign", "", 404},
		{"GET", "/token?" + pull, wrong, "", 200},
		{"POST", "/token", "", "grant_type=password&username=alice&password=next&" + pull, 200},
		{"POST", "/token", "", "grant_type=refresh_token&refresh_token=x&" + pull + "+repository:b:pull", 200},
		{"GET", "/v2/", wrong, "", 401},
		{"GET", "/token?account=alice", wrong, "", 401},
		{"GET", "/token?" + pull + "&scope=repository:b:push,pull", wrong, "", 401},
		{"POST", "/token", "", "grant_type=password&username=alice&password=next&" + pull + ",push", 405},
		{"POST", "/v2/app/web/blobs/uploads/", wrong, "", 401},
		{"DELETE", "/v2/app/web/manifests/1", "Bearer anonymous", "", 401},
	} {
		req, err := http.NewRequestWithContext(t.Context(), tt.method, e.URL()+tt.path, strings.NewReader(tt.form))
		must(t, err)
		req.Header.Set("Authorization", tt.authorization)
		req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
		resp, err := http.DefaultClient.Do(req)
		must(t, err)
		body, err := io.ReadAll(resp.Body)
		must(t, errors.Join(err, resp.Body.Close()))
		if resp.StatusCode != tt.status || tt.status == 200 && !strings.Contains(string(body), `"access_token":"anonymous"`) {
			t.Errorf("%+v: %s: %s", tt, resp.Status, body)
		}
	}
}

// TestEmbedded_ChangedUsers: a changed file counts at once, also for tokens that were given before.
func TestEmbedded_ChangedUsers(t *testing.T) {
	t.Parallel()
	file := users(t, filepath.Join(t.TempDir(), "users"), "alice", "secret")
	e := embedded(t, registry.EmbeddedConfig{Auth: &registry.EmbeddedAuth{Htpasswd: file, AnonymousPull: true}})
	status := func(path, authorization string) (int, string) {
		t.Helper()
		req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, e.URL()+path, nil)
		must(t, err)
		req.Header.Set("Authorization", authorization)
		resp, err := http.DefaultClient.Do(req)
		must(t, err)
		defer resp.Body.Close()
		body, err := io.ReadAll(resp.Body)
		must(t, err)
		return resp.StatusCode, string(body)
	}
	const secret, next = "Basic YWxpY2U6c2VjcmV0", "Basic YWxpY2U6bmV4dA==" // alice:secret, alice:next
	code, body := status("/token?service=x", secret)
	var token struct{ Token string }
	if err := json.Unmarshal([]byte(body), &token); code != http.StatusOK || err != nil {
		t.Fatalf("token: %d %s", code, body)
	}
	if code, body := status("/v2/", "Bearer "+token.Token); code != http.StatusOK {
		t.Errorf("the token is refused: %s", body)
	}
	users(t, file, "alice", "next")
	for deadline := time.Now().Add(20 * time.Second); ; time.Sleep(20 * time.Millisecond) {
		if code, _ := status("/v2/", next); code == http.StatusOK {
			break
		}
		if time.Now().After(deadline) {
			t.Fatal("the new password is refused")
		}
	}
	for _, old := range []string{secret, "Bearer " + token.Token, "Bearer x", "Bearer .."} {
		if code, _ := status("/v2/", old); code != http.StatusUnauthorized {
			t.Errorf("%s: %d", old, code)
		}
	}
}

// TestEmbedded_Challenge: docker, containerd and skopeo learn from the first answer how to log in.
func TestEmbedded_Challenge(t *testing.T) {
	t.Parallel()
	file := users(t, filepath.Join(t.TempDir(), "users"), "alice", "secret")
	ask := func(e *registry.Embedded, method, path, authorization string) *http.Response {
		req, err := http.NewRequestWithContext(t.Context(), method, e.URL()+path, http.NoBody)
		must(t, err)
		req.Header.Set("Authorization", authorization)
		req.Header.Set("X-Forwarded-Proto", "https")
		req.Header.Set("X-Forwarded-Host", "registry.example.com")
		resp, err := http.DefaultClient.Do(req)
		must(t, err)
		resp.Body.Close()
		return resp
	}
	closed := embedded(t, registry.EmbeddedConfig{Auth: &registry.EmbeddedAuth{Htpasswd: file}})
	readable := embedded(t, registry.EmbeddedConfig{Auth: &registry.EmbeddedAuth{Htpasswd: file, AnonymousPull: true}})
	pullOnly := embedded(t, registry.EmbeddedConfig{Auth: &registry.EmbeddedAuth{AnonymousPull: true}})
	const bearer = `Bearer realm="https://registry.example.com/token",service="registry.example.com"`
	for _, tt := range []struct {
		e            *registry.Embedded
		method, path string
		status       int
		challenge    string
	}{
		{closed, "GET", "/v2/", 401, `Basic realm="fanout"`},
		{closed, "GET", "/v2/app/web/tags/list", 401, `Basic realm="fanout"`},
		{closed, "GET", "/token", 401, `Basic realm="fanout"`},
		{readable, "GET", "/v2/", 401, bearer},
		{readable, "POST", "/v2/app/web/blobs/uploads/", 401, `Basic realm="fanout"`},
		{readable, "DELETE", "/v2/app/web/manifests/1", 401, `Basic realm="fanout"`},
		{readable, "GET", "/v2/app/web/tags/list", 404, ""},
		{readable, "GET", "/token", 200, ""},
		{readable, "POST", "/token", 405, ""},
		{pullOnly, "GET", "/v2/", 200, ""},
		{pullOnly, "POST", "/v2/app/web/blobs/uploads/", 403, ""},
	} {
		resp := ask(tt.e, tt.method, tt.path, "")
		if got := resp.Header.Get("WWW-Authenticate"); resp.StatusCode != tt.status || got != tt.challenge {
			t.Errorf("%s %s: %d %s, want %d %s", tt.method, tt.path, resp.StatusCode, got, tt.status, tt.challenge)
		}
	}
	resp := ask(readable, "POST", "/v2/app/web/blobs/uploads/", "Bearer anonymous")
	if got := resp.Header.Get("WWW-Authenticate"); got != bearer+`,scope="repository:app/web:pull,push"` {
		t.Errorf("a client with a token gets the challenge %s", got)
	}
}

// TestEmbedded_InvalidUsers: a registry does not start with a file of users that it can't use.
func TestEmbedded_InvalidUsers(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "users")
	must(t, os.WriteFile(file, []byte("alice:secret\n"), 0o600))
	_, err := registry.NewEmbedded(registry.EmbeddedConfig{Dir: t.TempDir(), Listen: "127.0.0.1:0",
		Auth: &registry.EmbeddedAuth{Htpasswd: file}, Logger: slog.New(slog.DiscardHandler)})
	if err == nil || !strings.Contains(err.Error(), file+":1: ") {
		t.Errorf("got %v", err)
	}
}

// TestEmbedded_OwnClient: a client in the same process does all that others do, with large bodies in both
// directions, and is refused after the end.
func TestEmbedded_OwnClient(t *testing.T) {
	t.Parallel()
	file := users(t, filepath.Join(t.TempDir(), "users"), "alice", "secret")
	cfg := newDomain(t).secure(registry.EmbeddedAuth{Htpasswd: file})
	e := embedded(t, cfg)
	c, err := e.Client(registry.Config{ChunkBytes: 1 << 20})
	must(t, err)
	t.Cleanup(c.CloseIdle)
	img := registrytest.NewImage(1, registrytest.Bytes(1, 5<<20))
	registrytest.Push(t, c, repo, "v1", img)
	m, err := c.Manifest(t.Context(), repo, "v1")
	must(t, err)
	if m.Digest != img.Manifest.Digest {
		t.Error("other content")
	}
	must(t, c.DeleteTag(t.Context(), repo, "v1"))

	cfg.Dir, cfg.Listen = t.TempDir(), "127.0.0.1:0"
	stopped, err := registry.NewEmbedded(cfg)
	must(t, err)
	must(t, stopped.Close())
	c, err = stopped.Client(registry.Config{})
	must(t, err)
	if err := c.Ping(t.Context()); !errors.Is(err, registry.ErrUnavailable) {
		t.Errorf("after the end: %v", err)
	}
}
