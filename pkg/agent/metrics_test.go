package agent

import (
	"bufio"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	dto "github.com/prometheus/client_model/go"

	"github.com/fanout-io/fanout/pkg/store"
)

// TestMetrics: docs/reference/metrics.md lists each metric. The page, the alerts and the dashboard use no others.
func TestMetrics(t *testing.T) {
	a, names := describedMetrics(t)
	page := metricsOnPage(t, "reference/metrics.md")
	for _, name := range names {
		if !slices.Contains(page, name) {
			t.Errorf("docs/reference/metrics.md does not list %s", name)
		}
	}
	for _, name := range page {
		if !slices.Contains(names, name) {
			t.Errorf("docs/reference/metrics.md lists %s, which no agent has", name)
		}
	}
	for _, file := range []string{"deploy/prometheus/fanout.rules.yml", "deploy/grafana/fanout.json"} {
		text, err := os.ReadFile(filepath.Join("..", "..", file))
		must(t, err)
		used := metricName.FindAllString(string(text), -1)
		if len(used) < 5 {
			t.Errorf("%s uses only %q", file, used)
		}
		for _, name := range used {
			name := strings.TrimSuffix(strings.TrimSuffix(strings.TrimSuffix(name, "_bucket"), "_sum"), "_count")
			if !slices.Contains(names, name) {
				t.Errorf("%s uses %s, which no agent has", file, name)
			}
		}
		if !strings.HasSuffix(file, ".yml") {
			continue
		}
		growing := increases.FindAllStringSubmatch(string(text), -1)
		if len(growing) < 3 {
			t.Errorf("%s uses the increase of only %q", file, growing)
		}
		for _, m := range growing {
			if !hasSeries(t, a, m[1], m[2]) {
				t.Errorf("%s: the alert misses the first increase of %s%s, because a new agent does not export it", file, m[1], m[2])
			}
		}
	}
}

// increases finds the metrics, with their labels, whose increase an alert uses.
var increases = regexp.MustCompile(`increase\((fanout_\w+)(\{[^}]*\})?\[`)

// hasSeries reports whether a new agent exports a series. selector is as in PromQL, but only with "=".
func hasSeries(t *testing.T, a *Agent, name, selector string) bool {
	t.Helper()
	families, err := a.Metrics.Gather()
	must(t, err)
	for _, f := range families {
		for _, m := range f.GetMetric() {
			has := f.GetName() == name
			for _, l := range strings.FieldsFunc(strings.Trim(selector, "{}"), func(r rune) bool { return r == ',' }) {
				key, value, _ := strings.Cut(strings.TrimSpace(l), "=")
				has = has && slices.ContainsFunc(m.GetLabel(), func(x *dto.LabelPair) bool { return x.GetName() == key && strconv.Quote(x.GetValue()) == value })
			}
			if has {
				return true
			}
		}
	}
	return false
}

// metricsOnPage returns the metrics in the first column of a page's tables.
func metricsOnPage(t *testing.T, page string) []string {
	t.Helper()
	f, err := os.Open(filepath.Join("..", "..", "docs", page))
	must(t, err)
	defer f.Close()
	var names []string
	for s := bufio.NewScanner(f); s.Scan(); {
		if rest, ok := strings.CutPrefix(s.Text(), "| `fanout_"); ok {
			cell, _, _ := strings.Cut("fanout_"+rest, " |")
			names = append(names, metricName.FindAllString(cell, -1)...)
		}
	}
	return names
}

// TestMetrics_LastSuccessOutlivesARestart: the time of the last delivery survives a restart.
func TestMetrics_LastSuccessOutlivesARestart(t *testing.T) {
	cfg := quietSite(t)
	last := func(a *Agent) float64 {
		t.Helper()
		families, err := a.Metrics.Gather()
		must(t, err)
		for _, f := range families {
			if f.GetName() == "fanout_delivery_last_success_timestamp_seconds" {
				return f.GetMetric()[0].GetGauge().GetValue()
			}
		}
		t.Fatal("there is no such metric")
		return 0
	}
	at := time.Date(2026, 11, 24, 8, 0, 0, 0, time.UTC)
	a, err := New(cfg, Options{Version: "test"})
	must(t, err)
	if got := last(a); got != 0 {
		t.Errorf("at first: %f", got)
	}
	for i, when := range []time.Time{at.Add(-time.Hour), at, at.Add(-time.Minute)} {
		must(t, a.Store.PutRefState(fmt.Sprintf("app/web:%d", i), store.RefState{Base: "sha256:aa", Receipt: &store.Receipt{Digest: "sha256:aa", At: when}}))
	}
	must(t, a.Close())
	if a, err = New(cfg, Options{Version: "test"}); err != nil {
		t.Fatal(err)
	}
	defer a.Close()
	if got := last(a); got != float64(at.Unix()) {
		t.Errorf("after a restart: %f, want %d", got, at.Unix())
	}
}

// TestMetrics_VersionsOfSites: headquarters has the version of a city, also after that city has become unreachable.
func TestMetrics_VersionsOfSites(t *testing.T) { inWorld(t, testVersionsOfSites) }

func testVersionsOfSites(t *testing.T) {
	sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd"}, spec{name: "sz-a", group: "hq/gd/sz"})
	waitSeries := func(series string) {
		t.Helper()
		eventually(t, "headquarters has "+series, func() error {
			if value, _ := sites["hq-a"].metric(series); value != 1 {
				return fmt.Errorf("its value is %v", value)
			}
			return nil
		})
	}
	const cityVersion = `fanout_site_build_info{group="hq/gd/sz",site="sz-a",version="test"}`
	waitSeries(`fanout_site_build_info{group="hq",site="hq-a",version="test"}`)
	waitSeries(cityVersion)

	sites["sz-a"].kill()
	waitSeries(`fanout_site_state{group="hq/gd/sz",site="sz-a",state="unreachable"}`)
	waitSeries(cityVersion)
}
