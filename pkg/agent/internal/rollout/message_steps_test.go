package rollout

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// TestMessages: people are told what matters, in few lines and with the command. A new root repeats only what still
// waits for somebody.
func TestMessages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := fakes(t, "hq/gd")
		defer func() { f.stop() }()
		var got []string
		finder := newStepFinder(func(s Step) {
			if m := messageOf(s, nil, time.Now()).String(); m != "" {
				got = append(got, m)
			}
		})
		finder.Update(f.catalog())
		told := func(want ...string) {
			t.Helper()
			finder.Update(f.catalog())
			if len(got) != len(want) {
				t.Fatalf("got %q, want %q", got, want)
			}
			for i := range want {
				if got[i] != want[i] {
					t.Errorf("got\n%s\nwant\n%s", got[i], want[i])
				}
			}
			got = nil
		}
		time.Sleep(time.Second)
		f.start(&catalogv1.Wave{Name: "cities", Groups: []string{"hq/gd"}, Before: []*catalogv1.Gate{approval()}})
		told("fanout: prod/web:stable started by anna\nwaves cities\nFollow it: fanoutctl rollout watch r1",
			"fanout: prod/web:stable waits for approval\nwave cities; 0 of 1 group done\n"+
				"An approver has to decide: fanoutctl rollout approve r1\nor: fanoutctl rollout reject r1")
		time.Sleep(10 * time.Minute)
		finder = newStepFinder(finder.report) // of the next root
		told("fanout: prod/web:stable waits for approval\nwave cities; 0 of 1 group done\n" +
			"An approver has to decide: fanoutctl rollout approve r1\nor: fanoutctl rollout reject r1")
		f.steer(catalog.SteerApprove, "")
		f.await(catalog.RolloutSucceeded, time.Minute, "hq/gd")
		told("fanout: prod/web:stable succeeded\nin all groups")
		time.Sleep(10 * time.Minute)
		finder = newStepFinder(finder.report)
		told()
	})
	later := &catalogv1.Rollout{Id: "r1", Phase: catalog.RolloutRolledBack, Items: []*catalogv1.RolloutItem{{Repository: "prod/web", Tag: "1"}},
		Groups: []*catalogv1.RolloutGroup{{Group: "hq/gd", Phase: catalog.GroupOffline, Attempts: 1}}, Steps: []*catalogv1.RolloutStep{
			{Actor: "anna", Text: "rollback past freezes", Phase: catalog.RolloutRolledBack, At: timestamppb.Now()},
			{Actor: "fanout", Text: "back: hq/gd: shows again what it did", Phase: catalog.RolloutRolledBack, At: timestamppb.Now()}}}
	for i, want := range []string{"fanout: prod/web:1 also goes back in frozen groups by anna\nFollow it: fanoutctl rollout show r1",
		"fanout: prod/web:1 rolled back\nin all groups"} {
		if got := messageOf(Step{Kind: kindNameOf(later.Steps[i]), rollout: later, inThisTerm: true, step: later.Steps[i]}, nil, time.Now()).String(); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
		later.Groups[0].Phase = catalog.GroupRolledBack
	}
	later.Items[0].Target = &catalogv1.Descriptor{Digest: "new"}
	later.Groups[0].Before = []string{"old"}
	later.Groups = append(later.Groups, &catalogv1.RolloutGroup{Group: "hq", Phase: catalog.GroupRolledBack, Attempts: 1, Before: []string{"new"}})
	if got := progressOf(later, nil).GetText(); got != "in all groups, except where the image was before: hq" {
		t.Errorf("headquarters had it before: %q", got)
	}
	long := strings.Repeat("页", 600)
	r := &catalogv1.Rollout{Id: strings.Repeat("r", 64), Phase: catalog.RolloutPaused, Items: []*catalogv1.RolloutItem{{Repository: long, Tag: "1"}}}
	m := messageOf(Step{Kind: "paused", rollout: r, inThisTerm: true, step: &catalogv1.RolloutStep{Actor: long, Text: "pause: " + long + "\n<@all>", At: timestamppb.Now()}}, nil, time.Now()).String()
	if len(m+"\nDelayed since 2000-01-01 00:00 +0545") > 2048 || strings.Count(m, "\n") != 3 {
		t.Errorf("%d bytes in %q", len(m), m)
	}
	r.Release, r.Items[0].Repository = &catalogv1.ReleaseFile{Name: "shop", Version: "2.4.1"}, "prod/web"
	m = messageOf(Step{Kind: "aborted", rollout: r, inThisTerm: true, step: &catalogv1.RolloutStep{Actor: "anna", Text: "abort", At: timestamppb.Now()}}, nil, time.Now()).String()
	if !strings.HasPrefix(m, "fanout: shop 2.4.1: prod/web:1 was aborted by anna") {
		t.Errorf("without the release: %q", m)
	}
	failed := Step{Kind: "failed", rollout: r, inThisTerm: true, step: &catalogv1.RolloutStep{Actor: "fanout", Text: "failed", At: timestamppb.Now()}}
	if m = messageOf(failed, nil, time.Now()).String(); !strings.Contains(m, "Somebody has to promote it again, or go back: ") {
		t.Errorf("after a failure: %q", m)
	}
	r.Phase, r.Waves = catalog.RolloutFailed, []*catalogv1.RolloutWave{{Name: "all", Gates: []*catalogv1.RolloutGate{{Result: catalog.GateFailed}}}}
	if m = messageOf(failed, nil, time.Now()).String(); !strings.Contains(m, "Somebody has to promote a fixed image, or go back: ") {
		t.Errorf("after a gate refused it: %q", m)
	}
}

// TestMessages_Check: people learn how to go on after a failed check. A new root repeats nothing that somebody has decided already.
func TestMessages_Check(t *testing.T) {
	t.Parallel()
	r := &catalogv1.Rollout{Id: "r1", Phase: catalog.RolloutPaused, Items: []*catalogv1.RolloutItem{{Repository: "prod/web", Tag: "1"}},
		Plan:  &catalogv1.Plan{Waves: []*catalogv1.Wave{{After: []*catalogv1.Gate{{Kind: &catalogv1.Gate_Check{Check: &catalogv1.Check{Url: "http://metrics"}}}}}}},
		Waves: []*catalogv1.RolloutWave{{Gates: []*catalogv1.RolloutGate{{After: true, Result: catalog.GateFailed}}}},
		Steps: []*catalogv1.RolloutStep{{Actor: "fanout", Text: "paused: wave one: 5 errors", At: timestamppb.Now()}}}
	paused := Step{Kind: "paused", rollout: r, step: r.Steps[0]}
	const want = "\nThen repeat the check: fanoutctl rollout resume r1\nor continue without it: fanoutctl rollout continue r1 --past check --reason WHY\n"
	if m := messageOf(paused, nil, time.Now()).String(); !strings.Contains(m, want) {
		t.Errorf("%q", m)
	}
	r.Phase = catalog.RolloutRunning
	if m := messageOf(paused, nil, time.Now()).String(); m != "" {
		t.Errorf("somebody has continued: %q", m)
	}
}
