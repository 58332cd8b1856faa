package rollout

import (
	"fmt"
	"strings"
	"testing"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/internal/text/storedtext"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// TestNotificationFor: a region hears that a rollout has paused, but only the region that failed hears the details.
func TestNotificationFor(t *testing.T) {
	failure := storedtext.About("hq/hn", storedtext.Colon(storedtext.Value("hq/hn"), storedtext.Quote("crash in east")))
	reason := storedtext.New("in-wave", "wave %s: %s", "one", failure)
	pause := storedtext.Colon(storedtext.State(catalog.RolloutPaused), reason)
	r := &catalogv1.Rollout{
		Id:     "r1",
		Phase:  catalog.RolloutPaused,
		Reason: reason.Text,
		Why:    reason,
		Items:  []*catalogv1.RolloutItem{{Repository: "prod/web", Tag: "live"}},
		Plan:   &catalogv1.Plan{Waves: []*catalogv1.Wave{{Name: "one"}, {Name: "two"}}},
		Waves:  []*catalogv1.RolloutWave{{Name: "one"}, {Name: "two"}},
		Groups: []*catalogv1.RolloutGroup{{Group: "hq/hn", Phase: catalog.GroupFailed}, {Group: "hq/gd", Wave: 1}},
		Steps: []*catalogv1.RolloutStep{
			{Kind: catalogv1.RolloutStep_KIND_WARNING, Text: failure.Text, What: failure},
			{Kind: catalogv1.RolloutStep_KIND_PAUSED, Text: pause.Text, What: pause, Reason: reason.Text},
		},
	}
	r.Groups[0].Running = &catalogv1.Running{State: running.Failing}

	snap := catalog.New().Snapshot()
	stepAt := func(i int) Step {
		return Step{Kind: kindNameOf(r.Steps[i]), rollout: r, step: r.Steps[i], inThisTerm: true}
	}

	if got := stepAt(0).notificationFor(snap, "hq/gd", time.Now()); got != nil {
		t.Errorf("a region gets a warning about another one: %v", got)
	}

	for top, getsDetails := range map[string]bool{"": true, "hq/hn": true, "hq/gd": false} {
		got := stepAt(1).notificationFor(snap, top, time.Now())
		for _, text := range []string{got.Message.String(), fmt.Sprint(got.Event.Data)} {
			hasDetails := strings.Contains(text, "hq/hn") || strings.Contains(text, "east")
			if hasDetails != getsDetails || !strings.Contains(text, "paused") {
				t.Errorf("the region %q gets:\n%s", top, text)
			}
		}
		if !sentence.IsTranslatable(got.Message[1]) {
			t.Errorf("the region %q gets a reason that can't be translated: %v", top, got.Message[1])
		}
	}
}

// TestNotificationFor_TwoRegions: a step that names one region first still reaches the other one that it concerns.
func TestNotificationFor_TwoRegions(t *testing.T) {
	wait := storedtext.New("is-offline", "%s is offline", storedtext.Group("hq/gd"))
	back := func(group string) *catalogv1.RolloutStep {
		what := storedtext.About(group, storedtext.Colon(storedtext.Value(group), storedtext.State("rolled-back")))
		return &catalogv1.RolloutStep{Kind: catalogv1.RolloutStep_KIND_BACK, Text: what.Text, What: what}
	}
	r := &catalogv1.Rollout{
		Id:     "r1",
		Phase:  catalog.RolloutRunning,
		Items:  []*catalogv1.RolloutItem{{Repository: "prod/web", Tag: "live"}},
		Plan:   &catalogv1.Plan{Waves: []*catalogv1.Wave{{Name: "one"}}},
		Waves:  []*catalogv1.RolloutWave{{Name: "one"}},
		Groups: []*catalogv1.RolloutGroup{{Group: "hq/gd", Awaited: true}, {Group: "hq/hn", Awaited: true}},
		Steps: []*catalogv1.RolloutStep{
			{Kind: catalogv1.RolloutStep_KIND_WARNING, Text: wait.Text, What: wait, Reason: wait.Text, Awaited: "hq/gd"},
			back("hq/hn"),
			back("hq/gd"),
		},
	}
	messageAt := func(i int) string {
		step := Step{Kind: kindNameOf(r.Steps[i]), rollout: r, step: r.Steps[i], inThisTerm: true}
		got := step.notificationFor(catalog.New().Snapshot(), "hq/hn", time.Now())
		if got == nil {
			t.Fatalf("the region does not get step %d", i)
		}
		return got.Message.String()
	}

	if got := messageAt(0); !strings.Contains(got, "skip r1 hq/hn") || strings.Contains(got, "hq/gd") {
		t.Errorf("the region whose canary is awaited, too, gets:\n%s", got)
	}

	r.Phase = catalog.RolloutRolledBack
	if got := messageAt(1); !strings.Contains(got, "rolled back") {
		t.Errorf("the region that has returned first gets:\n%s", got)
	}
}
