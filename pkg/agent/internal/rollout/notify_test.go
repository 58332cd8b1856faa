package rollout

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"reflect"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/testing/surface"
	"github.com/fanout-io/fanout/pkg/catalog"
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
		var e cloudEvent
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
		n.Add(cloudEvent{SpecVersion: "1.0", ID: id, Type: "io.fanout.rollout.started"}, "")
	}
	for _, id := range []string{"r/1", "r/2"} {
		g := <-all
		if g.id != id || g.signature != Signature("key", g.body) || !strings.HasPrefix(g.contentType, "application/cloudevents+json") {
			t.Errorf("%+v, want %s", g, id)
		}
	}
	cancel()
	<-done
	// The expected value is from: openssl dgst -sha256 -hmac key.
	if got := Signature("key", []byte("The quick brown fox jumps over the lazy dog")); got != "sha256=f7bc83f430538424b13298e6aa6fb143ef4d59a14946175997479dbc2d1a3cd8" {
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
			to: config.Notify{URL: "http://away"}, secret: func() (string, error) { return "key", nil }, Logger: slog.New(slog.DiscardHandler), wake: make(chan struct{}, 1),
			Count: prometheus.NewCounterVec(prometheus.CounterOpts{Name: "n"}, []string{"outcome"}),
			Client: &http.Client{Transport: roundTrip(func(r *http.Request) (*http.Response, error) {
				mu.Lock()
				defer mu.Unlock()
				if away {
					return nil, io.ErrUnexpectedEOF
				}
				var e cloudEvent
				_ = json.NewDecoder(r.Body).Decode(&e)
				sent = append(sent, e.ID)
				return &http.Response{StatusCode: 200, Body: http.NoBody}, nil
			})},
		}
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan struct{})
		go func() { defer close(done); n.Run(ctx) }()
		n.Add(cloudEvent{ID: "old"}, "")
		time.Sleep(40 * time.Minute)
		n.Add(cloudEvent{ID: "new"}, "")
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
			n.Add(cloudEvent{ID: strconv.Itoa(i)}, "")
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
			to: config.Notify{URLFile: file, Format: "slack"}, secret: func() (string, error) { return "", nil },
			Logger: slog.New(slog.NewTextHandler(log, nil)), wake: make(chan struct{}, 1),
			Count: prometheus.NewCounterVec(prometheus.CounterOpts{Name: "n"}, []string{"outcome"}),
			Client: &http.Client{Transport: roundTrip(func(r *http.Request) (*http.Response, error) {
				sent <- r.URL.String()
				return &http.Response{StatusCode: 200, Body: http.NoBody}, nil
			})},
		}
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan struct{})
		go func() { defer close(done); n.Run(ctx) }()
		n.Add(cloudEvent{ID: "1"}, "first")
		time.Sleep(time.Minute)
		for _, address := range []string{"https://chat/secret1", "https://chat/secret2"} {
			write(address + "\n")
			if address == "https://chat/secret2" {
				n.Add(cloudEvent{ID: "2"}, "second")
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

// TestStepFinder: a root reports each step once. The next root repeats the last hour with the same IDs.
func TestStepFinder(t *testing.T) {
	m := catalog.New()
	clock := time.Date(2026, 5, 1, 12, 0, 0, 0, time.UTC)
	apply := func(c *catalogv1.Change) {
		if r := m.Apply(&catalogv1.Command{Time: timestamppb.New(clock), Actor: "anna", Changes: []*catalogv1.Change{c}})[0]; r.Err != nil {
			t.Fatal(r.Err)
		}
	}
	steer := func(verb string) {
		apply(&catalogv1.Change{Kind: &catalogv1.Change_SteerRollout{SteerRollout: &catalogv1.SteerRollout{Id: "r1", Verb: verb}}})
	}
	apply(&catalogv1.Change{Kind: &catalogv1.Change_Found{Found: &catalogv1.Found{Epoch: "e1"}}})
	apply(&catalogv1.Change{Kind: &catalogv1.Change_StartRollout{StartRollout: &catalogv1.StartRollout{Rollout: &catalogv1.Rollout{
		Id: "r1", Items: []*catalogv1.RolloutItem{{Repository: "prod/web", Tag: "stable",
			Target: &catalogv1.Descriptor{Digest: digestNew, MediaType: "m", Size: 1}}},
		Plan: &catalogv1.Plan{Waves: []*catalogv1.Wave{{
			Name: "w", Groups: []string{"hq"}, MaxConcurrent: 1, OnFailure: "pause", OnOffline: "wait",
			Before: []*catalogv1.Gate{approval()},
		}}},
	}}}})
	clock = clock.Add(2 * time.Hour)
	steer("pause")
	steer("resume") // at the same time

	told := func(n *StepFinder, into *[]Step) []string {
		*into = nil
		n.Update(m.Snapshot())
		var out []string
		for _, s := range *into {
			out = append(out, s.Kind)
		}
		return out
	}
	var first, second []Step
	a := newStepFinder(func(s Step) { first = append(first, s) })
	if got := told(a, &first); strings.Join(got, " ") != "paused resumed" || first[0].fresh || first[0].Id == first[1].Id {
		t.Fatalf("a new root reports the last hour: %v %+v", got, first)
	}
	early := first
	if got := told(a, &first); len(got) > 0 {
		t.Fatalf("reported twice: %v", got)
	}
	clock = clock.Add(time.Minute)
	steer("approve")
	steer("abort")
	if got := told(a, &first); strings.Join(got, " ") != "approved wave aborted" || !first[0].fresh {
		t.Fatalf("%v", got)
	}
	b := newStepFinder(func(s Step) { second = append(second, s) })
	told(b, &second)
	for i, s := range append(early, first...) {
		if second[i].Id != s.Id {
			t.Errorf("%s is %s at the next root", s.Id, second[i].Id)
		}
	}
	for kind, want := range map[string]string{"rolled-back": "RolloutRolledBack", "wave": "RolloutWave"} {
		if got := StepReason(kind); got != want {
			t.Errorf("%s: %s", kind, got)
		}
	}
}

// TestStepFinder_LongHistory: the oldest steps of a long history are dropped, also some of those of one time. The others are reported
// once, and no ID passes from one step to another.
func TestStepFinder_LongHistory(t *testing.T) {
	at := func(second int64) *timestamppb.Timestamp { return timestamppb.New(time.Unix(second, 0)) }
	r := &catalogv1.Rollout{Id: "r1", Steps: []*catalogv1.RolloutStep{{At: at(1), Text: "started"}, {At: at(2), Text: "hq/a: failed"},
		{At: at(2), Text: "hq/b: failed"}, {At: at(2), Text: "hq/c: failed"}, {At: at(3), Text: "paused"}}}
	texts, told := map[string]string{}, []string{}
	finder := func() *StepFinder {
		f := newStepFinder(func(s Step) {
			if was, ok := texts[s.Id]; ok && was != s.step.GetText() {
				t.Errorf("%s was %q, and is %q", s.Id, was, s.step.GetText())
			}
			texts[s.Id] = s.step.GetText()
			told = append(told, s.step.GetText())
		})
		f.began = time.Unix(3, 0)
		return f
	}
	same := finder()
	same.update(r)
	r = &catalogv1.Rollout{Id: "r1", Steps: append(r.GetSteps()[2:], &catalogv1.RolloutStep{At: at(3), Text: "resume"})}
	same.update(r)
	if got := strings.Join(told, ", "); got != "started, hq/a: failed, hq/b: failed, hq/c: failed, paused, resume" {
		t.Errorf("a root reports %s", got)
	}
	told = nil
	finder().update(r)
	if got := strings.Join(told, ", "); got != "hq/b: failed, hq/c: failed, paused, resume" {
		t.Errorf("the next root reports %s", got)
	}
}

// TestSurface_Notifications: the keys that receivers of notifications read still exist.
func TestSurface_Notifications(t *testing.T) {
	now := surface.JSON("event", reflect.TypeFor[cloudEvent]())
	maps.Copy(now, surface.JSON("event data", reflect.TypeFor[stepData]()))
	for _, kind := range StepKinds {
		now.Add("event type io.fanout.rollout." + kind)
	}
	now.Add("event type io.fanout.rollout.group")
	surface.Check(t, "notify", now)
}
