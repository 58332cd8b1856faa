package agent

import (
	"bytes"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/diagnose"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/publish"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/telemetry"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/registry"
)

// TestWebhooksRefused: a webhook that is refused is counted by reason, logged once, and found by doctor.
func TestWebhooksRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log bytes.Buffer
		cfg, logger := &config.Config{}, slog.New(slog.NewTextHandler(&log, nil))
		a := &Agent{Config: cfg, Counts: telemetry.NewCounts(), Names: &naming.Names{}, webhookSecret: "Bearer right"}
		a.publisher = &publish.Publisher{Deps: publish.Deps{Config: cfg, Counts: a.Counts, Logger: logger}}
		a.publisher.Webhooks.Stored = time.Now()
		a.doctor = &diagnose.Doctor{Config: cfg, Publisher: a.publisher}
		post := func(secret, body string, want int) {
			t.Helper()
			r := httptest.NewRequest(http.MethodPost, "/hooks/distribution", strings.NewReader(body))
			r.RemoteAddr = "10.0.0.9:4711"
			if secret != "" {
				r.Header.Set("Authorization", secret)
			}
			w := httptest.NewRecorder()
			a.webhookHandler(registry.ParseDistribution)(w, r)
			if w.Code != want {
				t.Errorf("%q, %q: %d, want %d", secret, body, w.Code, want)
			}
		}
		finds := func(state string, words ...string) {
			t.Helper()
			c, h := a.doctor.CheckWebhooks(false), &treev1.SiteHealth{}
			a.publisher.ReportWebhooks(h)
			if c.State != state || (h.GetWebhookRefusal() == "") != (state == diagnose.CheckOK) ||
				(h.GetWebhookRefusalKind() == "") != (state == diagnose.CheckOK) {
				t.Errorf("doctor finds %v, and the tree has %v", c, h)
			}
			for _, w := range words {
				if !strings.Contains(c.Detail+c.Fix, w) {
					t.Errorf("doctor reports %q, %q, without %q", c.Detail, c.Fix, w)
				}
			}
		}
		finds(diagnose.CheckOK)
		for range 20 {
			post("Bearer wrong", `{"events":[]}`, http.StatusUnauthorized)
			time.Sleep(time.Minute)
		}
		finds(diagnose.CheckWarn, "20 webhooks", "2000-01-01 00:00:00", "Authorization", "webhook.secretFile", "10.0.0.9")
		if got := testutil.ToFloat64(a.Counts.Webhooks.WithLabelValues(telemetry.RefusedSecret)); got != 20 {
			t.Errorf("%v are counted", got)
		}
		if n := strings.Count(log.String(), "level=WARN"); n != 1 || strings.Contains(log.String(), "wrong") {
			t.Errorf("%d warnings: %s", n, log.String())
		}

		post("Bearer right", `{"events":[]}`, http.StatusOK)
		finds(diagnose.CheckWarn) // another registry may still send the wrong one
		time.Sleep(publish.WebhookRecent)
		finds(diagnose.CheckOK)

		post("Bearer right", `{"events"`, http.StatusBadRequest)
		finds(diagnose.CheckWarn, "1 webhook,", "not valid JSON", "/hooks/distribution")
		if got := testutil.ToFloat64(a.Counts.Webhooks.WithLabelValues(telemetry.RefusedInvalid)); got != 1 {
			t.Errorf("%v are counted as invalid", got)
		}
		// The distribution registry repeats what is refused, and holds back all later events meanwhile.
		post("Bearer right", `{"events":[{"action":"delete","target":{"repository":"app","digest":"sha512:ab"}}]}`, http.StatusAccepted)
		finds(diagnose.CheckWarn, "2 webhooks,", "sha512:ab")
		post("", `{"events":[]}`, http.StatusUnauthorized)
		finds(diagnose.CheckWarn, "3 webhooks", "there is no header Authorization")
		time.Sleep(publish.WebhookWarnEvery)
		finds(diagnose.CheckWarn) // nothing was accepted since
	})
}

// TestWebhooksRefusedBelow: the root names the sites below its group that refuse webhooks.
func TestWebhooksRefusedBelow(t *testing.T) { inWorld(t, testWebhooksRefusedBelow) }

func testWebhooksRefusedBelow(t *testing.T) {
	tree := runTree(t, nil, "hq", "hq/gd")
	resp, err := httpClient(t).Post("http://"+tree["hq/gd"].Config.HTTP.Listen+"/hooks/harbor", "application/json", strings.NewReader("{"))
	must(t, err)
	defer resp.Body.Close()
	eventually(t, "headquarters' doctor names the province", func() error {
		found := tree["hq"].doctor.CheckWebhooksBelow()
		if len(found) != 1 || found[0].Name != "webhooks of s1" || !strings.Contains(found[0].Detail, "not valid JSON") {
			return fmt.Errorf("it finds %v", found)
		}
		return nil
	})
}

// TestWebhooks_None: if headquarters' registry sends no notifications, every answer reports when it was
// last read, since newer pushes are unknown.
func TestWebhooks_None(t *testing.T) { inWorld(t, testWebhooksNone) }

func testWebhooksNone(t *testing.T) {
	c := newCountingRegistry(t, embeddedRegistry(t))
	m := newMaster(t, c.direct, "").start().waitReady()
	c.put(t, "app/web", "1", annotatedIndex("1"))
	m.waitPublished("app/web:1")
	says := func(polled bool) {
		t.Helper()
		eventually(t, fmt.Sprintf("polled: %t", polled), func() error {
			rec, _ := m.Node.Catalog().Get(refOf("app/web:1"))
			text := whereText(m.overview.Where(refOf("app/web:1"), rec))
			known := !strings.Contains(text, "Newer pushes to hq-a are not known: its registry was last read at")
			if err := m.overview.UnknownRef(m.Node.Health(), refOf("app/new:1")); strings.Contains(err.Error(), "newer pushes to hq-a are not known") != polled {
				return err
			}
			doctor := m.doctor.CheckWebhooks(false).Detail + m.doctor.CheckPushes().Detail
			if known == polled || strings.Contains(doctor, "the registry sends none") != polled ||
				strings.Contains(doctor, "newer ones are not known") != polled {
				return fmt.Errorf("%s\n%s", text, doctor)
			}
			return nil
		})
	}
	says(true)
	m.publisher.WebhookAccepted()
	says(false)
	m.Checks.Update(func(s *local.RegistryState) { s.SweptSince = time.Now().Add(-publish.FirstSweepTime) })
	c.put(t, "app/web", "2", annotatedIndex("2"))
	m.waitPublished("app/web:2")
	says(true)
	m.publisher.WebhookAccepted()
	m.stop()
	m.start().waitReady()
	says(false)
}
