package view

import (
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// TestReport: a report has all that an audit asks for, and what people wrote stays text in both forms.
func TestReport(t *testing.T) {
	t.Parallel()
	at := time.Date(2026, 12, 1, 8, 0, 0, 0, time.UTC)
	later := at.Add(time.Hour)
	r := Rollout{RolloutSummary: RolloutSummary{ID: "r1", Phase: catalog.RolloutSucceeded, Actor: "alice", Started: &at, Ended: &at, Plan: "by-tier",
		Refs: []RolloutRef{{Ref: "prod/web:2.0", Digest: "sha256:aa", Source: "prod/web:2.0"}}},
		Waves: []RolloutWave{{Name: "cities", Gates: []RolloutGate{{When: "before", Kind: "approval", Result: "passed", By: "carol", At: &at, Detail: "<b>seen</b> | *fine*"}},
			Groups: []RolloutGroup{{Group: "hq/gd", Phase: catalog.GroupSucceeded, Attempts: 1}, {Group: "hq/hn", Phase: catalog.GroupSkipped, Reason: "stocktaking"}}}},
		Sites: []RolloutSite{{Site: "gd-a", Group: "hq/gd", Ref: "prod/web:2.0", State: "delivered", Digest: "sha256:aa", Time: &at},
			{Site: "hn-a", Group: "hq/hn", Ref: "prod/web:2.0", State: catalog.GroupRolledBack, Digest: "sha256:old", Time: &later, Got: &at}},
		Steps: []RolloutStep{{At: &at, Actor: "alice", Text: "started"}}}
	var page strings.Builder
	if err := r.WriteHTML(&page); err != nil {
		t.Fatal(err)
	}
	text := r.Markdown()
	for _, want := range []string{"2026-12-01 08:00:00Z", "alice", "carol", "by-tier", "hq/hn", "stocktaking", "gd-a", "sha256:aa", "delivered"} {
		if !strings.Contains(text, want) || !strings.Contains(page.String(), want) {
			t.Errorf("%q is missing:\n%s\n%s", want, text, page.String())
		}
	}
	if strings.Contains(text, "Each group got the release") || strings.Contains(text, "Release notes") {
		t.Errorf("%s", text)
	}
	had := "| hn-a | hq/hn | prod/web:2.0 | delivered | sha256:aa | 2026-12-01 08:00:00Z | until it was rolled back |\n" +
		"| hn-a | hq/hn | prod/web:2.0 | rolled-back | sha256:old | 2026-12-01 09:00:00Z |  |"
	if !strings.Contains(text, had) {
		t.Errorf("the report doesn't say since when hn-a had each image:\n%s", text)
	}
	if strings.Contains(text, "| hq/gd | succeeded") {
		t.Errorf("a group without a fault is an exception:\n%s", text)
	}
	if strings.Contains(page.String(), "<b>seen") || strings.Contains(text, "<b>") || !strings.Contains(text, `\| \*fine\*`) {
		t.Errorf("what a person wrote became markup:\n%s\n%s", text, page.String())
	}
}

// TestReport_Exceptions: what people decided to ignore is listed with their names and reasons, although the rollout succeeded,
// and a check that was skipped has not passed.
func TestReport_Exceptions(t *testing.T) {
	t.Parallel()
	at := time.Date(2026, 12, 1, 8, 0, 0, 0, time.UTC)
	r := Rollout{RolloutSummary: RolloutSummary{ID: "r1", Phase: catalog.RolloutSucceeded, Release: &Release{Name: "shop", Version: "2.4.1", Notes: "new checkout\n\n- faster <search>"},
		Refs: []RolloutRef{{Ref: "prod/web:2.0", SupersededBy: "r2"}, {Ref: "prod/api:2.0"}}},
		Undone: &RolloutDecision{By: "erin", At: &at, Reason: "slow"},
		Waves: []RolloutWave{{Name: "cities", Gates: []RolloutGate{{When: "after", Kind: "check", Result: "passed", URL: "http://metrics", By: "carol", At: &at, Skipped: "metrics are down"}},
			Exceptions: []RolloutDecision{{Past: catalog.PastWindow, By: "dave", At: &at, Reason: "urgent fix"}},
			Groups:     []RolloutGroup{{Group: "hq/gd", Phase: catalog.GroupSucceeded, Attempts: 1}}}}}
	text := r.Markdown()
	for _, want := range []string{
		"| cities | after the wave: check | skipped | carol | 2026-12-01 08:00:00Z | http://metrics; skipped: metrics are down |",
		"| cities | all | continued past check | 2026-12-01 08:00:00Z | by carol: metrics are down |",
		"| cities | all | continued past window | 2026-12-01 08:00:00Z | by dave: urgent fix |",
		"prod/web:2.0 was taken over by rollout r2", "| new checkout |\n| - faster &lt;search&gt; |", "Rolled back: 2026-12-01 08:00:00Z by erin: slow",
	} {
		if !strings.Contains(text, want) {
			t.Errorf("%q is missing:\n%s", want, text)
		}
	}
	if strings.Contains(text, "Each group got the release") || strings.Contains(text, "| passed |") {
		t.Errorf("it hides exceptions:\n%s", text)
	}
}
