package rollout

import (
	"bytes"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/site/notify"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// TestLog: headquarters logs when a rollout starts, pauses, ends and goes back, but none of the steps in between. The next root
// repeats nothing.
func TestLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := fakes(t, "hq/gd", "hq/hn")
		defer func() { f.stop() }()
		var log bytes.Buffer
		logger := slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{ReplaceAttr: func(_ []string, a slog.Attr) slog.Attr {
			if a.Key == slog.TimeKey {
				return slog.Attr{}
			}
			return a
		}}))
		r := &Runner{Config: Config{Group: "hq", Logger: logger, Events: &events{}, Notify: &notify.Targets{}}}
		finder := newStepFinder(func(s Step) { r.reportStep(s) })
		finder.Update(f.catalog())
		logs := func(want ...string) {
			t.Helper()
			finder.Update(f.catalog())
			text := ""
			for _, w := range want {
				text += "level=INFO msg=" + strings.Replace(w, " ~ ", " rollout=r1 ref=prod/web:stable count=1 ", 1) + "\n"
			}
			if got := log.String(); got != text {
				t.Errorf("got\n%s\nwant\n%s", got, text)
			}
			log.Reset()
		}
		time.Sleep(time.Second)
		gate := checkGate(30*time.Second, 2*time.Minute)
		gate.GetCheck().Url += "?token=hidden"
		f.answer = answers(503, "no")
		f.start(&catalogv1.Wave{Name: "first", Groups: []string{"hq/gd"}, After: []*catalogv1.Gate{gate}},
			&catalogv1.Wave{Name: "rest", Groups: []string{"hq/hn"}})
		f.await(catalog.RolloutPaused, 5*time.Minute, "hq/gd", "hq/hn")
		logs(`"a rollout started" ~ phase=staging actor=anna`,
			`"a rollout changed its phase" ~ phase=paused actor=fanout reason="wave first: check http://metrics.internal: no answer of 2xx within 2m0s: status 503"`)
		f.mu.Lock()
		f.answer = answers(200, "")
		f.mu.Unlock()
		f.steer(catalog.SteerResume, "")
		f.await(catalog.RolloutSucceeded, 5*time.Minute, "hq/gd", "hq/hn")
		logs(`"a rollout changed its phase" ~ phase=succeeded actor=fanout reason=""`)
		finder = newStepFinder(func(s Step) { r.reportStep(s) }) // of the next root
		logs()
		time.Sleep(time.Second)
		f.must(&catalogv1.Change{Kind: &catalogv1.Change_SteerRollout{SteerRollout: &catalogv1.SteerRollout{
			Id: "r1", Verb: catalog.SteerRollback, Reason: "login fails"}}})
		f.await(catalog.RolloutRolledBack, time.Minute, "hq/gd", "hq/hn")
		logs(`"a rollout changed its phase" ~ phase=rolling-back actor=anna reason="login fails"`,
			`"a rollout changed its phase" ~ phase=rolled-back actor=fanout reason=""`)
	})
}

// TestLog_Step: a repeated release that goes back with the first one is logged, too, and one that only loses some refs is not. A
// reason that was cut off within an address shows none of its path.
func TestLog_Step(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct{ text, phase, want string }{
		{"rolled back: rollout r0, which had brought its images, goes back", catalog.RolloutRolledBack,
			`phase=rolled-back actor=fanout reason="rollout r0, which had brought its images, goes back"`},
		{"superseded by r2", catalog.RolloutAborted, `phase=aborted actor=fanout reason="superseded by r2"`},
		{"superseded by r2 for prod/web:1", catalog.RolloutRunning, ""},
		{"started although images were rolled back: the disk was full", catalog.RolloutRunning, ""},
		{"wave first: soaking", catalog.RolloutSoaking, ""},
		{"paused: wave first: check http://metrics/ok?token=hid…", catalog.RolloutPaused, `reason="wave first: check http://metrics"`},
	} {
		var log bytes.Buffer
		step := &catalogv1.RolloutStep{Text: tc.text, Phase: tc.phase, Actor: "fanout"}
		logStep(slog.New(slog.NewTextHandler(&log, nil)), Step{Kind: kindNameOf(step), step: step, rollout: &catalogv1.Rollout{Id: "r1"}})
		if got := log.String(); !strings.Contains(got, tc.want) || (got == "") != (tc.want == "") {
			t.Errorf("%s: %q", tc.text, got)
		}
	}
}
