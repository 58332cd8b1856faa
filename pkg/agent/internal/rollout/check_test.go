package rollout

import (
	"encoding/pem"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/transport/redial/redialtest"
	"github.com/fanout-io/fanout/pkg/agent/internal/testing/agenttest"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
)

// TestAsk: a check only follows redirects within its scheme. It reports the status, and nothing from the
// body.
func TestAsk(t *testing.T) {
	t.Parallel()
	mux := http.NewServeMux()
	mux.HandleFunc("/yes", func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "secret") })
	mux.HandleFunc("/no", func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(500); _, _ = io.WriteString(w, "secret") })
	mux.HandleFunc("/there", func(w http.ResponseWriter, r *http.Request) { http.Redirect(w, r, "/yes", http.StatusFound) })
	mux.HandleFunc("/page/", func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "<html>secret") })
	mux.Handle("/guarded", http.RedirectHandler("/page/", http.StatusFound))
	secure := httptest.NewTLSServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { t.Error("the redirect was followed") }))
	defer secure.Close()
	mux.HandleFunc("/elsewhere", func(w http.ResponseWriter, r *http.Request) { http.Redirect(w, r, secure.URL, http.StatusFound) })
	mux.HandleFunc("/round", func(w http.ResponseWriter, r *http.Request) { http.Redirect(w, r, "/round", http.StatusFound) })
	mux.HandleFunc("/endless", func(w http.ResponseWriter, r *http.Request) {
		for r.Context().Err() == nil {
			if _, err := w.Write(make([]byte, 1<<16)); err != nil {
				return
			}
		}
	})
	server := httptest.NewServer(mux)
	defer server.Close()
	for address, want := range map[string]string{
		server.URL + "/yes":                  "status 200",
		server.URL + "/no":                   "status 500",
		server.URL + "/there":                "status 200",
		server.URL + "/elsewhere":            "redirected from http to https",
		server.URL + "/page":                 "status 200",
		server.URL + "/guarded":              "probably a login",
		server.URL + "/round":                "more than 5 redirects",
		server.URL + "/endless":              "status 200",
		"http://" + agenttest.ClosedAddr(t):  "connection refused",
		"http://" + talks(t, "secret\r\n"):   "the answer is not valid HTTP",
		"http://" + talks(t, "HTTP/1.1 x\r"): "the answer is not valid HTTP",
	} {
		passed, detail := checkStatus(t.Context(), newCheckClient(nil, nil), address, maxAttemptTime)
		if passed != (want == "status 200") || !strings.Contains(detail, want) || strings.HasPrefix(want, "status") && detail != want {
			t.Errorf("%s: %v %q, want %s", address, passed, detail, want)
		}
	}
}

// talks returns the address of a server that sends a text that is not HTTP.
func talks(t *testing.T, text string) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	go func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			_, _ = conn.Read(make([]byte, 1<<10))
			_, _ = io.WriteString(conn, text)
			conn.Close()
		}
	}()
	return l.Addr().String()
}

// TestAsk_Allowed: with a list of addresses, a check uses no other, not even after a redirect.
func TestAsk_Allowed(t *testing.T) {
	t.Parallel()
	closed := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { t.Error("the address was requested") }))
	defer closed.Close()
	open := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/elsewhere" {
			http.Redirect(w, r, closed.URL+"/secret", http.StatusFound)
		}
	}))
	defer open.Close()
	for _, c := range []struct{ address, detail string }{
		{open.URL + "/", "status 200"},
		{open.URL + "/elsewhere", "redirected, but " + closed.URL + " is not in rollouts.checks of headquarters' configuration"},
		{closed.URL + "/", closed.URL + " is not in rollouts.checks of headquarters' configuration"},
	} {
		passed, detail := checkStatus(t.Context(), newCheckClient(nil, []string{open.URL}), c.address, maxAttemptTime)
		if passed != (detail == "status 200") || detail != c.detail {
			t.Errorf("%s: %v %q", c.address, passed, detail)
		}
	}
}

// TestAsk_Login: a login is sent to its address only, and not after a redirect. Its files are read each time.
func TestAsk_Login(t *testing.T) {
	t.Parallel()
	got := make(chan string, 10)
	serve := func(target *string) *httptest.Server {
		s := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			got <- r.Header.Get("Authorization")
			if r.URL.Path == "/elsewhere" {
				http.Redirect(w, r, *target, http.StatusFound)
			}
		}))
		t.Cleanup(s.Close)
		return s
	}
	var toA, toB string
	a, b := serve(&toB), serve(&toA)
	toA, toB = a.URL, b.URL
	dir := t.TempDir()
	write := func(name, text string) string {
		file := filepath.Join(dir, name)
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return file
	}
	ca := write("ca", string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: a.Certificate().Raw})))
	token := write("token", "first\n")
	client := newCheckClient(nil, []string{a.URL, b.URL}, config.CheckLogin{URL: a.URL, TokenFile: token, CAFile: ca},
		config.CheckLogin{URL: b.URL, Username: "fanout", PasswordFile: write("password", "pw\n"), CAFile: ca})
	const basic = "Basic ZmFub3V0OnB3" // fanout:pw
	for _, c := range []struct {
		address string
		want    []string
	}{
		{a.URL, []string{"Bearer first"}}, {b.URL, []string{basic}},
		{a.URL + "/elsewhere", []string{"Bearer first", ""}}, {b.URL + "/elsewhere", []string{basic, ""}},
	} {
		if passed, detail := checkStatus(t.Context(), client, c.address, maxAttemptTime); !passed {
			t.Fatalf("%s: %s", c.address, detail)
		}
		for _, want := range c.want {
			if login := <-got; login != want {
				t.Errorf("%s: login %q, want %q", c.address, login, want)
			}
		}
	}
	write("token", "second\n")
	if passed, detail := checkStatus(t.Context(), client, a.URL, maxAttemptTime); !passed || <-got != "Bearer second" {
		t.Errorf("after the token was renewed: %s", detail)
	}
	write("token", "\n")
	if passed, detail := checkStatus(t.Context(), client, a.URL, maxAttemptTime); passed || !strings.HasPrefix(detail, "rollouts.logins: ") || len(got) > 0 {
		t.Errorf("without a token: %v, %s", passed, detail)
	}
}

func TestAllowedChecks(t *testing.T) {
	t.Parallel()
	check := func(url string) *catalogv1.Gate {
		return &catalogv1.Gate{Kind: &catalogv1.Gate_Check{Check: &catalogv1.Check{Url: url}}}
	}
	p := &catalogv1.Plan{Waves: []*catalogv1.Wave{
		{Before: []*catalogv1.Gate{approval(), check("http://a/ok")}},
		{After: []*catalogv1.Gate{check("http://b:9090/1"), check("http://b:9090/2"), check("http://b:9090/1")}},
	}}
	if err := AllowedChecks(nil, 0, p); err != nil {
		t.Errorf("without a list: %v", err)
	}
	if err := AllowedChecks([]string{"http://a", "http://b:9090"}, 0, p); err != nil {
		t.Errorf("all are listed: %v", err)
	}
	const want = "the plan has checks of addresses that headquarters may not ask: http://b:9090/1, http://b:9090/2; " +
		"use another address, or add http://b:9090 to rollouts.checks in the configuration of headquarters' agents"
	if err := AllowedChecks([]string{"http://a"}, 0, p); err == nil || err.Error() != want {
		t.Errorf("got %v", err)
	}
	if err := AllowedChecks([]string{}, 0, p); err == nil {
		t.Error("an empty list allows all")
	}
	judged := &catalogv1.Plan{Waves: []*catalogv1.Wave{{After: []*catalogv1.Gate{{Kind: &catalogv1.Gate_Check{
		Check: &catalogv1.Check{Url: "http://a/health", SuccessCondition: "result.ok"}}}}}}}
	if err := AllowedChecks([]string{"http://a"}, catalog.GateLevel-1, judged); err == nil || !strings.Contains(err.Error(), "upgrade all members of headquarters first") {
		t.Errorf("an older member: %v", err)
	}
	if err := AllowedChecks([]string{"http://a"}, catalog.GateLevel, judged); err != nil {
		t.Errorf("listed: %v", err)
	}
	if err := AllowedChecks(nil, catalog.GateLevel, judged); err == nil || !strings.Contains(err.Error(), "add http://a to rollouts.checks") {
		t.Errorf("answers are judged without a list: %v", err)
	}
}

// TestDeadConnection: gates never meet a connection that died since their last request.
func TestDeadConnection(t *testing.T) {
	t.Parallel()
	s := redialtest.New(t, http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	client := newCheckClient(nil, nil)
	client.Transport.(*allowedTransport).RoundTripper.(*http.Transport).TLSClientConfig = s.Client().Transport.(*http.Transport).TLSClientConfig
	for range 2 {
		if passed, detail := checkStatus(t.Context(), client, s.URL, 20*time.Second); !passed {
			t.Fatal(detail)
		}
		s.FailOver()
	}
}
