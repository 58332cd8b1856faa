package integration

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// TestPromote_Metrics: a gate logs in at a Prometheus, and compares a metric with its value before the release. A chat gets the messages that matter,
// and its commands work as they are written there. Without a list of addresses, a metric is refused before the start.
func TestPromote_Metrics(t *testing.T) {
	t.Parallel()
	var now atomic.Int64
	now.Store(9)
	prometheus := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Authorization") != "Bearer token" {
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		value := now.Load()
		if at := r.URL.Query().Get("time"); at != "" {
			if _, err := time.Parse(time.RFC3339, at); err != nil || r.URL.Path != "/api/v1/query" {
				t.Errorf("%s: %v", r.URL, err)
			}
			value = 2
		}
		fmt.Fprintf(w, `{"status":"success","data":{"resultType":"vector","result":[{"metric":{},"value":[1,"%d"]}]}}`, value)
	}))
	t.Cleanup(prometheus.Close)
	var mu sync.Mutex
	var messages []string
	slack := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		var m struct{ Text string }
		if err := json.NewDecoder(r.Body).Decode(&m); err != nil {
			t.Error(err)
		}
		mu.Lock()
		defer mu.Unlock()
		messages = append(messages, m.Text)
	}))
	t.Cleanup(slack.Close)
	dir := t.TempDir()
	token, address := filepath.Join(dir, "token"), filepath.Join(dir, "slack")
	if err := errors.Join(os.WriteFile(token, []byte("token\n"), 0o600), os.WriteFile(address, []byte(slack.URL+"/services/T/B\n"), 0o600)); err != nil {
		t.Fatal(err)
	}
	hq := start(t, spec{name: "hq-a", group: "hq", extra: fmt.Sprintf(
		"rollouts: {checks: [%[1]q], logins: [{url: %[1]q, tokenFile: %[2]q}]}\nnotify: [{urlFile: %[3]q, format: slack}]\n",
		prometheus.URL, token, address)})["hq-a"]
	digest := push(t, hq, "app/web:1", image(t, 1<<14, 1))
	hq.waitDeliveredEverywhere("app/web:1", digest)

	// command waits for a message, and runs the command in it that starts with a word.
	command := func(what, verb string) {
		t.Helper()
		within(t, waitLimit, "a message with "+what, func() error {
			mu.Lock()
			defer mu.Unlock()
			for _, m := range messages {
				if !strings.HasPrefix(m, "fanout: app/web:stable (1) "+what) {
					continue
				}
				for line := range strings.Lines(m) {
					if _, args, ok := strings.Cut(strings.TrimSpace(line), ": fanoutctl "); ok && strings.Contains(args, verb) {
						if out, code := hq.ctl(strings.Fields(args)...); code != 0 {
							t.Errorf("%s: exit %d: %s", args, code, out)
						}
						return nil
					}
				}
			}
			return fmt.Errorf("there is none in %q", messages)
		})
	}
	gate := func(url string) string {
		return planOf(fmt.Sprintf("{name: all, groups: [hq], gates: {after: [{prometheus: {url: %q, query: errors, successCondition: 'result[0] <= baseline[0] * 2', count: 2, interval: 1s}}, {approval: {}}]}}", url))
	}
	p := promotionAt(t, hq)
	p.begin(gate(prometheus.URL), "stable", "app/web:1")
	p.waitPhase("paused", 0)
	now.Store(3)
	command("is paused", "resume")
	command("waits for approval", "approve")
	p.waitPhase("succeeded", 1)
	var doc view.Rollout
	hq.ctlJSON(&doc, "rollout", "show", p.id)
	m := doc.Waves[0].Gates[0].Metric
	if m == nil || len(m.Answers) != 3 || m.Answers[0].Value != "9" || m.Answers[0].Verdict != "bad" || m.Answers[2].Baseline != "2" || m.Answers[2].Verdict != "good" {
		t.Errorf("the record has %+v", m)
	}
	p.ask("a refusal", func(ctx context.Context, c adminv1.AdminServiceClient) error {
		_, err := c.StartRollout(ctx, &adminv1.StartRolloutRequest{Refs: []string{"app/web:1"}, As: "other", Plan: []byte(gate(slack.URL)), DryRun: true})
		return checkContains(fmt.Sprint(err), "may not ask: "+slack.URL)
	})
}

// TestPromote_Baseline: a gate compares a JSON document with what the same address answered before the release.
func TestPromote_Baseline(t *testing.T) {
	t.Parallel()
	var failed atomic.Int64
	web := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, `{"errors":%d,"token":"secret"}`, failed.Load())
	}))
	t.Cleanup(web.Close)
	hq := start(t, spec{name: "hq-a", group: "hq", extra: fmt.Sprintf("rollouts: {checks: [%q]}\n", web.URL)})["hq-a"]
	hq.waitDeliveredEverywhere("app/web:1", push(t, hq, "app/web:1", image(t, 1<<14, 1)))
	plan := planOf(fmt.Sprintf("{name: all, groups: [hq], gates: {before: [{approval: {}}], after: [{approval: {}}, "+
		"{http: {url: %q, successCondition: 'result.errors <= baseline.errors * 1.1', interval: 1s}}]}}", web.URL))
	file := filepath.Join(t.TempDir(), "plan.yaml")
	if err := os.WriteFile(file, []byte(plan), 0o600); err != nil {
		t.Fatal(err)
	}
	shows := func(want string, args ...string) {
		t.Helper()
		out, code := hq.ctl(args...)
		if text := strings.Join(strings.Fields(string(out)), " "); code != 0 || !strings.Contains(text, want) || strings.Contains(text, "secret") {
			t.Errorf("exit %d, without %q: %s", code, want, out)
		}
	}
	shows("waits for approval; waits for baseline of "+web.URL, "promote", "app/web:1", "--as", "stable", "--plan", file, "--dry-run")
	p := promotionAt(t, hq)
	p.begin(plan, "stable", "app/web:1")
	p.waitPhase("awaiting-approval", 0)
	failed.Store(100) // the answer right before the release counts
	p.steer("approve")
	p.waitPhase("awaiting-approval", 0)
	failed.Store(111)
	p.steer("approve")
	p.waitPhase("paused", 0)
	shows("before the wave: baseline of "+web.URL+": errors=100", "rollout", "show", p.id)
	shows("failed: result errors=111, baseline errors=100: the success condition does not hold", "rollout", "show", p.id)
	failed.Store(110)
	p.steer("resume")
	p.waitPhase("succeeded", 1)
	shows("baseline errors=100", "rollout", "report", p.id)
}
