package notify

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fanout-io/fanout/internal/domain/problem"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/internal/text/storedtext"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
)

func openTargets(t *testing.T, stored values, to config.Notify) *Targets {
	t.Helper()
	cfg := &config.Config{Group: "hq", Notify: []config.Notify{to}}
	targets, err := New(cfg, nil, stored, slog.New(slog.DiscardHandler), prometheus.NewRegistry())
	if err != nil {
		t.Fatal(err)
	}
	return targets
}

func outage(group string, affected ...string) Problem {
	start := time.Date(2026, 11, 24, 20, 0, 0, 0, time.Local)
	return Problem{ID: group, Cause: "unreachable", Severity: "error", Subject: problem.Subject{Group: group},
		Fix: "start " + group, Affected: affected, Start: start, LastStart: start, Count: 1}
}

func TestTargets_WhoGetsWhat(t *testing.T) {
	paused := Problem{ID: "paused", Cause: "rollout-paused", Subject: problem.Subject{Group: "hq", Rollout: "r1"}}
	for to, want := range map[config.Notify][]string{
		{}:                                {"step"},
		{About: "problems"}:               {"hq/gd", "hq/gdx", "paused"},
		{About: "all"}:                    {"step", "hq/gd", "hq/gdx"},
		{About: "all", Group: "hq/gd"}:    {"step", "hq/gd"},
		{About: "all", Group: "hq/gd/sz"}: {"hq/gd"},
		{About: "all", Group: "hq/hn"}:    nil,
	} {
		targets := openTargets(t, values{}, to)
		targets.AddStep([]string{"hq/gd/fs"}, func(string) *Step { return &Step{Event: Event{ID: "1", Subject: "step"}} })
		targets.AddProblems([]Problem{outage("hq/gd", "hq/gd/fs", "hq/gd/sz"), outage("hq/gdx"), paused}, nil, nil)
		var got []string
		for _, x := range targets.notifiers[0].queue {
			got = append(got, x.event.Subject)
		}
		if !slices.Equal(got, want) {
			t.Errorf("%+v gets %q, want %q", to, got, want)
		}
	}
}

// No other leader repeats a problem, so it must outlast the term and the process.
func TestTargets_KeepProblems(t *testing.T) {
	stored, to := values{}, config.Notify{About: "all"}
	before := openTargets(t, stored, to)
	before.AddStep(nil, func(string) *Step { return &Step{Event: Event{ID: "step"}} })
	before.AddProblems([]Problem{outage("hq/gd")}, nil, nil)
	before.EndTerm()
	for _, targets := range []*Targets{before, openTargets(t, stored, to)} {
		queue := targets.notifiers[0].queue
		if len(queue) != 1 || !queue[0].isProblem {
			t.Fatalf("waiting: %+v", queue)
		}
		body, _ := json.Marshal(queue[0].event)
		for _, want := range []string{`"source":"/fanout/hq"`, `"type":"io.fanout.problem.began"`, `"fix":"start hq/gd"`} {
			if !strings.Contains(string(body), want) {
				t.Errorf("%s lacks %s", body, want)
			}
		}
	}
}

func TestTargets_OneMessageForEachCause(t *testing.T) {
	back := outage("hq/gd")
	back.End = new(back.Start.Add(time.Hour))
	news := []Problem{back}
	for i := range 30 {
		news = append(news, outage(fmt.Sprint("hq/", i)))
	}
	targets := openTargets(t, values{}, config.Notify{About: "problems", Format: "slack"})
	targets.AddProblems(news, nil, nil)
	var got []string
	for _, x := range targets.notifiers[0].queue {
		got = append(got, strings.ReplaceAll(x.message, back.Start.Format(" MST"), " ZONE"))
	}
	want := []string{
		"fanout: ended: unreachable: hq/gd\nFrom 2026-11-24 20:00 ZONE to 2026-11-24 21:00 ZONE",
		"fanout: error: unreachable: hq/0, hq/1, hq/2, hq/3, hq/4, hq/5, hq/6, hq/7 and 22 more\n" +
			"For example, hq/0:\nSince 2026-11-24 20:00 ZONE\nIt gets no new images.\nFix: start hq/0\nRun: fanoutctl status",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestMessage_LongTexts(t *testing.T) {
	long := strings.Repeat("页页页\n", 600)
	p := outage(long, long)
	p.Summary, p.Command = long, long
	if m := new(notifier).messageOf([]Problem{p, p}, nil).String(); len(m) > 2000 || strings.Count(m, "\n") != 7 {
		t.Errorf("%d bytes in %q", len(m), m)
	}
}

// A filter for the word fanout or for the cause also matches in Chinese.
func TestMessage_Chinese(t *testing.T) {
	targets := openTargets(t, values{}, config.Notify{About: "problems", Format: "slack", Language: "zh"})
	p := outage("hq/gd")
	p.Fix = ""
	targets.AddProblems([]Problem{p}, Names{"hq/gd": "广东"}, nil)
	rest := targets.notifiers[0].queue[0].message
	for _, want := range []string{"fanoutctl status", "fanout", "unreachable", "广东 (hq/gd)", localTime(p.Start)} {
		if !strings.Contains(rest, want) {
			t.Errorf("%q lacks %q", rest, want)
		}
		rest = strings.Replace(rest, want, "", 1)
	}
	if regexp.MustCompile(`[a-z]{5}`).MatchString(rest) {
		t.Errorf("English is left in %q", rest)
	}
}

// TestTargets_ProblemOfRollout: a problem that affects two regions tells neither of them about the other.
func TestTargets_ProblemOfRollout(t *testing.T) {
	reason := storedtext.About("hq/hn", storedtext.Colon(storedtext.Value("hq/hn"), storedtext.Quote("east is silent")))
	p := Problem{
		Subject:  problem.Subject{Group: "hq", Rollout: "r1"},
		Title:    "web",
		Summary:  reason.Text,
		Affected: []string{"hq/hn", "hq/gd"},
		Listed:   problem.Problem{Summary: sentence.Stored(reason.Text, reason)},
	}

	for group, want := range map[string]string{"": reason.Text, "hq/hn": reason.Text, "hq/gd": "web needs attention in hq/gd"} {
		n := openTargets(t, values{}, config.Notify{About: "all", Group: group}).notifiers[0]
		if got := n.selectFrom([]Problem{p}, catalog.New().Snapshot()); len(got) != 1 || got[0].Summary != want {
			t.Errorf("the region %q gets %+v, want the summary %q", group, got, want)
		}
	}
}
