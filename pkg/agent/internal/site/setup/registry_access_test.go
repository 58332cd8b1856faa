package setup

import (
	"crypto/tls"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/store"
)

// TestLoadRegistryOpen: a restart of the agent does not change since when everybody can push to its registry.
func TestLoadRegistryOpen(t *testing.T) {
	t.Parallel()
	kept, err := store.Open(store.Config{Dir: t.TempDir()})
	if err != nil {
		t.Fatal(err)
	}
	defer kept.Close()
	start := func(listen string) time.Time {
		t.Helper()
		cfg := &config.Config{Site: "a", Registry: config.Registry{Type: "embedded", Listen: listen}}
		since, err := RegistryOpenSince(cfg, naming.Store{Store: kept})
		if err != nil {
			t.Fatal(err)
		}
		return since
	}
	const open, closed = "10.1.0.5:5000", "127.0.0.1:5000" // nothing listens there
	first := start(open)
	if again := start(open); first.IsZero() || !again.Equal(first) {
		t.Errorf("open since %s, and after a restart since %s", first, again)
	}
	if since := start(closed); !since.IsZero() {
		t.Errorf("it is not open, since %s", since)
	}
	if since := start(open); !since.After(first) {
		t.Errorf("open again since %s, and before since %s", since, first)
	}
}

// TestRegistryAccess_Certificates: what clients with a certificate may do in the embedded registry, without roles and
// with them.
func TestRegistryAccess_Certificates(t *testing.T) {
	t.Parallel()
	ca := filepath.Join(t.TempDir(), "ca")
	if err := identity.InitCA(ca, "example.com"); err != nil {
		t.Fatal(err)
	}
	issue := func(id identity.ID) *identity.Source {
		dir := t.TempDir()
		if err := identity.Issue(ca, id, identity.IssueOptions{OutDir: dir}); err != nil {
			t.Fatal(err)
		}
		s, err := identity.Load(identity.Files{Cert: filepath.Join(dir, identity.CertFile),
			Key: filepath.Join(dir, identity.KeyFile), CA: filepath.Join(dir, identity.CACertFile)}, nil)
		if err != nil {
			t.Fatal(err)
		}
		return s
	}
	roles := &catalogv1.Access{Bindings: []*catalogv1.AccessBinding{
		{Role: catalog.RolePublisher, Users: []string{"alice"}, Repositories: []string{"app/**"}},
		{Role: catalog.RoleViewer, Users: []string{"hq/gd/bob"}},
	}}
	cfg := &config.Config{Group: "hq/gd", Registry: config.Registry{Type: "embedded",
		Auth: config.RegistryAuth{AnonymousPull: true}}}
	site := issue(identity.ID{Group: "hq/gd", Site: "gd-a"})
	for _, tt := range []struct {
		client     identity.ID
		table      *catalogv1.Access
		pull, push string // part of the refusal; empty: allowed
	}{
		{identity.ID{User: "alice"}, nil, "", ""},
		{identity.ID{User: "bob", Group: "hq/gd"}, nil, "", ""},
		{identity.ID{User: "bob", Group: "hq"}, nil, "", ""},
		{identity.ID{User: "bob", Group: "hq/fj"}, nil, "registries of hq/fj only", "registries of hq/fj only"},
		{identity.ID{Site: "gd-a", Group: "hq/gd"}, nil, "is of a site", "is of a site"},
		{identity.ID{User: "alice"}, roles, "", ""},
		{identity.ID{User: "bob", Group: "hq/gd"}, roles, "", "needs the role publisher"},
		{identity.ID{User: "carol"}, roles, "needs the role", "needs the role"},
	} {
		a, err := LoadRegistryAccess(cfg, site, func(tls.ConnectionState, bool) (*catalogv1.Access, error) { return tt.table, nil }, slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		srv := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if err := a.Auth.Certificate(*r.TLS, "app/web", r.Method != http.MethodGet); err != nil {
				_, _ = io.WriteString(w, err.Error())
			}
		}))
		srv.Listener = tls.NewListener(srv.Listener, a.TLS)
		srv.Start()
		t.Cleanup(srv.Close)
		transport := &http.Transport{TLSClientConfig: issue(tt.client).ClientTLS(nil)}
		t.Cleanup(transport.CloseIdleConnections)
		for method, want := range map[string]string{http.MethodGet: tt.pull, http.MethodPut: tt.push} {
			req, err := http.NewRequestWithContext(t.Context(), method, "https://"+srv.Listener.Addr().String(), http.NoBody)
			if err != nil {
				t.Fatal(err)
			}
			resp, err := transport.RoundTrip(req)
			if err != nil {
				t.Fatal(err)
			}
			body, err := io.ReadAll(resp.Body)
			resp.Body.Close()
			if got := string(body); err != nil || (got == "") != (want == "") || !strings.Contains(got, want) {
				t.Errorf("%s, %s: %q, %v; want %q", tt.client, method, got, err, want)
			}
		}
	}
	if plain, err := LoadRegistryAccess(&config.Config{Registry: config.Registry{Type: "embedded"}}, site, nil, nil); err != nil ||
		plain.TLS != nil || plain.Auth != nil {
		t.Errorf("without settings: %+v, %v", plain, err)
	}
}
