package agent

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/guard"
	"github.com/fanout-io/fanout/pkg/config"
)

// TestHosts: with http.hosts, an agent answers only under these names, and to health checks by address.
func TestHosts(t *testing.T) { inWorld(t, testHosts) }

func testHosts(t *testing.T) {
	s := prepareAtHome(t, spec{name: "hq-a", group: "hq", extra: witness})
	s.settings = strings.Replace(s.settings, "http: {", "http: {hosts: [Fanout.example.com], ", 1)
	s.start()
	addr := s.addr(7402)
	ask := func(host string) (int, string, error) {
		req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+addr+"/healthz", nil)
		if err != nil {
			return 0, "", err
		}
		req.Host = host
		resp, err := httpClient(t).Do(req)
		if err != nil {
			return 0, "", err
		}
		defer resp.Body.Close()
		body, err := io.ReadAll(resp.Body)
		return resp.StatusCode, string(body), err
	}
	eventually(t, "it answers", func() error { _, _, err := ask(addr); return err })
	for host, want := range map[string]int{
		addr: 200, "[::1]:7402": 200, "[::1]": 200, "localhost:7402": 200, "fanout.example.com": 200, "FANOUT.example.com.:443": 200,
		"evil.example": 421, "fanout.example.com.evil.example:7402": 421, "127.0.0.1.evil.example": 421, "xn--": 421,
	} {
		status, body, err := ask(host)
		if err != nil || status != want || want != 200 && !strings.Contains(body, "http.hosts") {
			t.Errorf("%s: %d %q %v", host, status, body, err)
		}
	}
}

// TestHosts_OnlyForPage: probes, Prometheus and registries may use any name, and browsers may not.
func TestHosts_OnlyForPage(t *testing.T) {
	t.Parallel()
	handler := guard.OnlyHosts(config.HTTP{Hosts: "localhost\n", HostsOnlyForPage: true},
		http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	for path, want := range map[string]int{
		"/healthz": 200, "/readyz": 200, "/metrics": 200, "/hooks/harbor": 200, "/hooks/distribution": 200,
		"/": 421, "/api/v1/tree": 421, "/login": 421, "/metrics/../api/v1/tree": 421, "/hooks/other": 421,
	} {
		w := httptest.NewRecorder()
		if handler.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "http://other.example.com"+path, nil)); w.Code != want {
			t.Errorf("%s: %d, want %d", path, w.Code, want)
		}
	}
}

func TestPageFromLoopback(t *testing.T) {
	handler := guard.OnlyLocalPage(&config.Config{HTTP: config.HTTP{PageFrom: "loopback"}}, http.NotFoundHandler())
	for request, isServed := range map[string]bool{
		"10.0.0.2:1 /": false, "10.0.0.2:1 /api/v1/tree": false, "10.0.0.2:1 /metrics/../": false,
		"10.0.0.2:1 /metrics": true, "10.0.0.2:1 /readyz?for=balancer": true, "10.0.0.2:1 /hooks/harbor": true,
		"127.0.0.1:1 /": true, "[::1]:1 /api/v1/tree": true,
	} {
		client, path, _ := strings.Cut(request, " ")
		w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, path, nil)
		r.RemoteAddr = client
		if handler.ServeHTTP(w, r); (w.Code != http.StatusForbidden) != isServed {
			t.Errorf("%s: status %d", request, w.Code)
		}
	}
}

// TestHosts_PageURL: the links of notifications work without an entry in http.hosts.
func TestHosts_PageURL(t *testing.T) {
	t.Parallel()
	handler := guard.OnlyHosts(config.HTTP{Hosts: "localhost\n", PageURL: "https://Page.example.com:8443/"},
		http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	for host, want := range map[string]int{"page.example.com:8443": 200, "other.example.com": 421} {
		w := httptest.NewRecorder()
		handler.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "http://"+host+"/", nil))
		if w.Code != want {
			t.Errorf("%s: %d, want %d", host, w.Code, want)
		}
	}
}
