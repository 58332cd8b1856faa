package kubereport

import (
	"encoding/pem"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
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
		case strings.HasSuffix(r.URL.Path, "/cronjobs"): // as with the Role of 0.6.0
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
	if !strings.Contains(fmt.Sprint(all.cronJobsErr), "listing cronjobs") {
		t.Errorf("what it may not list is named as %v", all.cronJobsErr)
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
