package notify

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fanout-io/fanout/pkg/config"
)

// TestNotifier: events are sent in order and signed. They are sent again after an error.
func TestNotifier(t *testing.T) {
	type got struct {
		id, signature, contentType string
		body                       []byte
	}
	all := make(chan got, 10)
	var mu sync.Mutex
	refuse := 1
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		var e Event
		if err := json.Unmarshal(body, &e); err != nil || e.SpecVersion != "1.0" || e.Type != "io.fanout.rollout.started" {
			t.Errorf("%s: %v", body, err)
		}
		mu.Lock()
		defer mu.Unlock()
		if refuse > 0 {
			refuse--
			w.WriteHeader(http.StatusServiceUnavailable)
			return
		}
		all <- got{e.ID, r.Header.Get(signatureHeader), r.Header.Get("Content-Type"), body}
	}))
	defer server.Close()
	secret := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(secret, []byte("key\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	list, err := newNotifiers(nil, []config.Notify{{URL: server.URL, SecretFile: secret}},
		slog.New(slog.DiscardHandler), prometheus.NewRegistry())
	if err != nil {
		t.Fatal(err)
	}
	n := list[0]
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() { defer close(done); n.Run(ctx) }()
	for _, id := range []string{"r/1", "r/2"} {
		n.add(notice{event: Event{SpecVersion: "1.0", ID: id, Type: "io.fanout.rollout.started"}})
	}
	for _, id := range []string{"r/1", "r/2"} {
		g := <-all
		if g.id != id || g.signature != signature("key", g.body) || !strings.HasPrefix(g.contentType, "application/cloudevents+json") {
			t.Errorf("%+v, want %s", g, id)
		}
	}
	cancel()
	<-done
	// The expected value is from: openssl dgst -sha256 -hmac key.
	if got := signature("key", []byte("The quick brown fox jumps over the lazy dog")); got != "sha256=f7bc83f430538424b13298e6aa6fb143ef4d59a14946175997479dbc2d1a3cd8" {
		t.Error(got)
	}
}

type roundTrip func(*http.Request) (*http.Response, error)

func (f roundTrip) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

// TestNotifier_Away: while the address is unreachable, the number and age of waiting events are limited.
// The oldest are dropped.
func TestNotifier_Away(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		away, sent := true, []string{}
		var mu sync.Mutex
		n := &notifier{
			target: config.Notify{URL: "http://away"}, readSecret: func() (string, error) { return "key", nil }, Logger: slog.New(slog.DiscardHandler), wake: make(chan struct{}, 1),
			Outcomes: prometheus.NewCounterVec(prometheus.CounterOpts{Name: "n"}, []string{"outcome"}),
			Client: &http.Client{Transport: roundTrip(func(r *http.Request) (*http.Response, error) {
				mu.Lock()
				defer mu.Unlock()
				if away {
					return nil, io.ErrUnexpectedEOF
				}
				var e Event
				_ = json.NewDecoder(r.Body).Decode(&e)
				sent = append(sent, e.ID)
				return &http.Response{StatusCode: 200, Body: http.NoBody}, nil
			})},
		}
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan struct{})
		go func() { defer close(done); n.Run(ctx) }()
		n.add(notice{event: Event{ID: "old"}})
		time.Sleep(40 * time.Minute)
		n.add(notice{event: Event{ID: "new"}})
		time.Sleep(25 * time.Minute)
		mu.Lock()
		away = false
		mu.Unlock()
		time.Sleep(2 * time.Minute)
		mu.Lock()
		if len(sent) != 1 || sent[0] != "new" {
			t.Errorf("sent after more than an hour: %v", sent)
		}
		mu.Unlock()
		cancel()
		<-done
		for i := range maxNotices + 5 {
			n.add(notice{event: Event{ID: strconv.Itoa(i)}})
		}
		if len(n.queue) != maxNotices {
			t.Errorf("%d wait", len(n.queue))
		}
	})
}

// TestNotifier_AddressInFile: an address with a secret can be in a file, which is read each time. The log does not quote
// it.
func TestNotifier_AddressInFile(t *testing.T) {
	file := filepath.Join(t.TempDir(), "url")
	write := func(text string) {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("https//chat/secret")
	synctest.Test(t, func(t *testing.T) {
		sent, log := make(chan string, 10), &bytes.Buffer{}
		n := &notifier{
			target: config.Notify{URLFile: file, Format: "slack"}, readSecret: func() (string, error) { return "", nil },
			Logger: slog.New(slog.NewTextHandler(log, nil)), wake: make(chan struct{}, 1),
			Outcomes: prometheus.NewCounterVec(prometheus.CounterOpts{Name: "n"}, []string{"outcome"}),
			Client: &http.Client{Transport: roundTrip(func(r *http.Request) (*http.Response, error) {
				sent <- r.URL.String()
				return &http.Response{StatusCode: 200, Body: http.NoBody}, nil
			})},
		}
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan struct{})
		go func() { defer close(done); n.Run(ctx) }()
		n.add(notice{event: Event{ID: "1"}, message: "first"})
		time.Sleep(time.Minute)
		for _, address := range []string{"https://chat/secret1", "https://chat/secret2"} {
			write(address + "\n")
			if address == "https://chat/secret2" {
				n.add(notice{event: Event{ID: "2"}, message: "second"})
			}
			if got := <-sent; got != address {
				t.Errorf("sent to %s, want %s", got, address)
			}
		}
		cancel()
		<-done
		if !strings.Contains(log.String(), file+" has no valid address") || strings.Contains(log.String(), "secret") {
			t.Errorf("log: %s", log)
		}
	})
}
