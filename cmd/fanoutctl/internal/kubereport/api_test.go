package kubereport

import (
	"context"
	"encoding/pem"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// serve starts an API server without Flux that accepts the token "new". pods answers for the pods of namespace shop.
func serve(t *testing.T, pods http.HandlerFunc) *Cluster {
	t.Helper()
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.Header.Get("Authorization") != "Bearer new":
			w.WriteHeader(http.StatusUnauthorized)
		case strings.Contains(r.URL.Path, "fluxcd"):
			http.NotFound(w, r)
		case strings.HasSuffix(r.URL.Path, "/cronjobs"), strings.HasSuffix(r.URL.Path, "/applications"): // as with the Role of 0.6.0
			w.WriteHeader(http.StatusForbidden)
		case r.URL.Path == "/api/v1/namespaces/shop/pods":
			pods(w, r)
		default:
			fmt.Fprint(w, `{"metadata": {}, "items": null}`)
		}
	}))
	t.Cleanup(server.Close)
	c := &Cluster{url: server.URL, accountDir: t.TempDir(), namespaces: []string{"empty", "shop"}}
	mount(t, c, "ca.crt", string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})))
	mount(t, c, "token", "new\n")
	return c
}

func mount(t *testing.T, c *Cluster, name, content string) {
	t.Helper()
	if err := os.WriteFile(filepath.Join(c.accountDir, name), []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
}

func TestRead_PagesWithANewToken(t *testing.T) {
	c := serve(t, func(w http.ResponseWriter, r *http.Request) {
		if r.FormValue("continue") == "a+b" {
			fmt.Fprint(w, `{"metadata": {}, "items": [{"metadata": {"namespace": "shop", "name": "second"}}]}`)
			return
		}
		fmt.Fprint(w, `{"metadata": {"continue": "a+b"}, "items": [{"status": {"startTime": null}}]}`)
	})
	mount(t, c, "token", "old")
	if _, err := c.read(t.Context()); err == nil || !strings.Contains(err.Error(), "refuses the token") {
		t.Fatalf("with the old token: %v", err)
	}
	mount(t, c, "token", "new")
	all, err := c.read(t.Context())
	if err != nil || len(all.pods) != 2 || all.pods[1].ref() != (ref{kindPod, "shop", "second"}) {
		t.Fatalf("got %+v, %v", all, err)
	}
	for _, want := range []string{"listing cronjobs", "listing applications"} {
		if !strings.Contains(fmt.Sprint(all.forbidden), want) {
			t.Errorf("what it may not list is named as %v", all.forbidden)
		}
	}
}

func TestRead_RetryAfter(t *testing.T) {
	for _, tt := range []struct {
		retryAfter   string
		refusals     int
		wantRequests int
		wantPause    time.Duration // 0 if the round succeeds
	}{
		{retryAfter: "0", refusals: 2, wantRequests: 3},
		{retryAfter: "0", refusals: 100, wantRequests: 1 + maxRetries, wantPause: 2 * minPause},
		{retryAfter: "300", refusals: 1, wantRequests: 1, wantPause: 5 * time.Minute},
	} {
		var requests atomic.Int64
		c := serve(t, func(w http.ResponseWriter, _ *http.Request) {
			if requests.Add(1) <= int64(tt.refusals) {
				w.Header().Set("Retry-After", tt.retryAfter)
				w.WriteHeader(http.StatusTooManyRequests)
			}
			fmt.Fprint(w, `{"metadata": {}}`)
		})
		r := &reporter{
			read:    c.read,
			send:    func(context.Context, *adminv1.ReportClusterRequest) error { return nil },
			log:     slog.New(slog.DiscardHandler),
			tracker: newTracker(DefaultGrace),
		}

		pause, err := r.round(t.Context())
		if (err != nil) != (tt.wantPause > 0) || pause < tt.wantPause || requests.Load() != int64(tt.wantRequests) {
			t.Errorf("%+v: got %d requests, a pause of %s, and the error %v", tt, requests.Load(), pause, err)
		}
	}
}

func TestRead_AllOrNothing(t *testing.T) {
	for _, tt := range []struct {
		status     int
		body, want string
	}{
		{http.StatusForbidden, "", "restore its Role"},
		{http.StatusNotFound, "", "does not know this kind"},
		{http.StatusTooManyRequests, "", "status 429"},
		{http.StatusOK, `{"metadata": {}, "items": [`, "can't be read"},
		{http.StatusOK, `{}`, "no list"},
		{http.StatusOK, `{"metadata": {"continue": "for ever"}}`, "more than 50000"},
	} {
		all, err := serve(t, func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(tt.status)
			fmt.Fprint(w, tt.body)
		}).read(t.Context())
		if got := fmt.Sprint(err); all != nil || !strings.Contains(got, "pods in namespace shop") || !strings.Contains(got, tt.want) {
			t.Errorf("%d %s: got %v, %v", tt.status, tt.body, all, err)
		}
	}
}

func TestInPod(t *testing.T) {
	env := map[string]string{"KUBERNETES_SERVICE_HOST": "::1", "KUBERNETES_SERVICE_PORT": "443"}
	getenv := func(key string) string { return env[key] }
	c, err := InPod([]string{"shop", "pay", "shop"}, getenv)
	if err != nil || c.url != "https://[::1]:443" || len(c.namespaces) != 2 {
		t.Errorf("got %+v, %v", c, err)
	}
	if _, err := InPod([]string{"shop/*"}, getenv); err == nil {
		t.Error("an invalid namespace is accepted")
	}
}
