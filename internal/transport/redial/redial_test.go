package redial_test

import (
	"context"
	"crypto/tls"
	"io"
	"net/http"
	"sync"
	"testing"

	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/transport/redial"
	"github.com/fanout-io/fanout/internal/transport/redial/redialtest"
)

func newClient(t *testing.T, s *redialtest.Server, http2 bool) *http.Client {
	t.Helper()
	pool, err := files.ReadCertPool(s.CAFile)
	if err != nil {
		t.Fatal(err)
	}
	c := &http.Client{Transport: redial.New(nil, &tls.Config{RootCAs: pool}, func(t *http.Transport) {
		t.ForceAttemptHTTP2, t.MaxIdleConnsPerHost = http2, 8
	})}
	t.Cleanup(c.CloseIdleConnections)
	return c
}

func get(ctx context.Context, c *http.Client, url string) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return nil, err
	}
	return c.Do(req)
}

// TestFailOver: one failed request is enough, also if several idle connections are dead.
func TestFailOver(t *testing.T) {
	for name, http2 := range map[string]bool{"HTTP/1.1": false, "HTTP/2.0": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var arrived, ended sync.WaitGroup
			s := redialtest.New(t, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
				if r.Proto != name {
					t.Errorf("the request has %s", r.Proto)
				}
				if r.URL.Path == "/together" {
					arrived.Done()
					arrived.Wait()
				}
			}))
			c := newClient(t, s, http2)
			call := func(ctx context.Context, path string) error {
				resp, err := get(ctx, c, s.URL+path)
				if err != nil {
					return err
				}
				return resp.Body.Close()
			}
			arrived.Add(4)
			for range 4 {
				ended.Go(func() {
					if err := call(t.Context(), "/together"); err != nil {
						t.Error(err)
					}
				})
			}
			ended.Wait()
			s.Recovers(t, func(ctx context.Context) error { return call(ctx, "/") })
		})
	}
}

// TestSlowResponse: when a response breaks off, later requests get a new connection. Another response on the old one
// continues.
func TestSlowResponse(t *testing.T) {
	t.Parallel()
	rest := make(chan struct{})
	s := redialtest.New(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Client", r.RemoteAddr)
		_ = http.NewResponseController(w).Flush()
		select {
		case <-rest:
			_, _ = io.WriteString(w, "all")
		case <-r.Context().Done():
		}
	}))
	c := newClient(t, s, true)
	begin := func(ctx context.Context) *http.Response {
		resp, err := get(ctx, c, s.URL)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { resp.Body.Close() })
		return resp
	}
	ctx, giveUp := context.WithCancel(t.Context())
	slow, stalled := begin(t.Context()), begin(ctx)
	giveUp()
	if _, err := io.ReadAll(stalled.Body); err == nil {
		t.Fatal("the response has ended without an error")
	}
	old := slow.Header.Get("Client")
	if later := begin(t.Context()); stalled.Header.Get("Client") != old || later.Header.Get("Client") == old {
		t.Errorf("connections: %s, %s, then %s", old, stalled.Header.Get("Client"), later.Header.Get("Client"))
	}
	close(rest)
	if got, err := io.ReadAll(slow.Body); string(got) != "all" {
		t.Errorf("the slow response: %q, %v", got, err)
	}
}

// TestWithdrawn: a request that its caller cancels at once says nothing about the connections.
func TestWithdrawn(t *testing.T) {
	t.Parallel()
	s := redialtest.New(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Client", r.RemoteAddr)
	}))
	c := newClient(t, s, true)
	client := func(ctx context.Context) string {
		resp, err := get(ctx, c, s.URL)
		if err != nil {
			return ""
		}
		defer resp.Body.Close()
		return resp.Header.Get("Client")
	}
	withdrawn, cancel := context.WithCancel(t.Context())
	cancel()
	if first, _, last := client(t.Context()), client(withdrawn), client(t.Context()); first == "" || last != first {
		t.Errorf("connections: %q, then %q", first, last)
	}
}
