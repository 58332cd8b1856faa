package discover

import (
	"encoding/pem"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"go.uber.org/goleak"

	"github.com/fanout-io/fanout/internal/testing/ports"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// plain answers as a registry without a login does.
var plain = http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Docker-Distribution-Api-Version", "registry/2.0")
})

func serve(t *testing.T, h http.Handler) (url string) {
	t.Helper()
	s := httptest.NewServer(h)
	t.Cleanup(s.Close)
	return s.URL
}

func write(t *testing.T, name string, text []byte) string {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(name), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(name, text, 0o600); err != nil {
		t.Fatal(err)
	}
	return name
}

func TestRegistry(t *testing.T) {
	t.Parallel()
	h := harbortest.New(harbortest.Config{})
	t.Cleanup(h.Close)
	harbor, oci := serve(t, h), serve(t, plain)
	page := serve(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "text/html")
	}))
	nothing := "http://" + ports.Closed(t)
	right := write(t, filepath.Join(t.TempDir(), "right"), []byte(h.Password()+"\n"))
	wrong := write(t, filepath.Join(t.TempDir(), "wrong"), []byte("guess"))
	host := func(url string) string { return strings.TrimPrefix(url, "http://") }
	for _, tt := range []struct {
		name     string
		in, want config.Registry
		login    Login
		text     string
	}{
		{"the agent's own", config.Registry{URL: "embedded"}, config.Registry{Type: "embedded"}, LoginUnknown, ""},
		{"a witness", config.Registry{URL: "none"}, config.Registry{Type: "none"}, LoginUnknown, ""},
		{"Harbor", config.Registry{URL: harbor + "/"}, config.Registry{Type: "harbor", URL: harbor}, LoginMissing, "run afterwards: fanoutctl harbor setup --url " + harbor + " --config /srv/fanoutd.yaml --write"},
		{"only a host name", config.Registry{URL: host(harbor), Username: h.Username(), PasswordFile: right},
			config.Registry{Type: "harbor", URL: harbor, Username: h.Username(), PasswordFile: right}, LoginWorks, "works"},
		{"a wrong password", config.Registry{URL: harbor, Username: h.Username(), PasswordFile: wrong},
			config.Registry{Type: "harbor", URL: harbor, Username: h.Username(), PasswordFile: wrong}, LoginRefused, "refuses the login"},
		{"no password yet", config.Registry{URL: harbor, Username: h.Username(), PasswordFile: "/nowhere/file"},
			config.Registry{Type: "harbor", URL: harbor, Username: h.Username(), PasswordFile: "/nowhere/file"}, LoginMissing, "Write the password into /nowhere/file"},
		{"another registry", config.Registry{URL: oci}, config.Registry{Type: "oci", URL: oci}, LoginNotNeeded, "no login"},
		{"the user knows better", config.Registry{URL: oci, Type: "harbor"}, config.Registry{Type: "harbor", URL: oci}, LoginNotNeeded, "OCI registry"},
		{"it is down", config.Registry{URL: nothing}, config.Registry{Type: "oci", URL: nothing}, LoginUnknown, "connection refused"},
		{"down, without a scheme", config.Registry{URL: host(nothing)}, config.Registry{Type: "oci", URL: "https://" + host(nothing)}, LoginUnknown, "connection refused"},
		{"a web page", config.Registry{URL: page}, config.Registry{Type: "oci", URL: page}, LoginUnknown, "not the address of a registry"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			r := tt.in
			f, err := finder{t.TempDir(), "/srv/fanoutd.yaml"}.registry(t.Context(), &r, "")
			if err != nil {
				t.Fatal(err)
			}
			if r.Type != tt.want.Type || r.URL != tt.want.URL || r.Username != tt.want.Username || r.PasswordFile != tt.want.PasswordFile {
				t.Errorf("got %+v, want %+v", r, tt.want)
			}
			if f.Login != tt.login || !strings.Contains(f.String(), tt.text) || tt.text == "" && f.String() != "" {
				t.Errorf("found %+v; want %d, %q", f, tt.login, tt.text)
			}
		})
	}
	if v := h.Violations(); len(v) > 0 {
		t.Errorf("violations: %v", v)
	}
}

// TestRegistry_Authority: a certificate that only Docker trusts needs no question.
func TestRegistry_Authority(t *testing.T) {
	t.Parallel()
	s := httptest.NewUnstartedServer(plain)
	s.Config.ErrorLog = log.New(io.Discard, "", 0) // of refused certificates
	s.StartTLS()
	t.Cleanup(s.Close)
	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.Certificate().Raw})
	host := s.Listener.Addr().String()

	r, docker := config.Registry{URL: host}, t.TempDir()
	f, err := finder{dockerCerts: docker}.registry(t.Context(), &r, "")
	if err != nil || !f.Untrusted || !strings.Contains(f.Fix, "registry.caFile") || r.URL != "https://"+host || r.CAFile != "" {
		t.Errorf("an unknown authority: %+v, %v, %+v", f, err, r)
	}
	file := write(t, filepath.Join(docker, host, "ca.crt"), ca)
	r = config.Registry{URL: host}
	f, err = finder{dockerCerts: docker}.registry(t.Context(), &r, "")
	if err != nil || f.Untrusted || f.Login != LoginNotNeeded || r.CAFile != file || r.Type != "oci" {
		t.Errorf("Docker's authority: %+v, %v, %+v", f, err, r)
	}
}
