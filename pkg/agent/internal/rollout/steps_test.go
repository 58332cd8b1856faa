package rollout

import (
	"maps"
	"reflect"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/testing/surface"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/notify"
	"github.com/fanout-io/fanout/pkg/catalog"
)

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
	if got := told(a, &first); strings.Join(got, " ") != "paused resumed" || first[0].inThisTerm || first[0].Id == first[1].Id {
		t.Fatalf("a new root reports the last hour: %v %+v", got, first)
	}
	early := first
	if got := told(a, &first); len(got) > 0 {
		t.Fatalf("reported twice: %v", got)
	}
	clock = clock.Add(time.Minute)
	steer("approve")
	steer("abort")
	if got := told(a, &first); strings.Join(got, " ") != "approved wave aborted" || !first[0].inThisTerm {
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
	same.updateRollout(catalog.New().Snapshot(), r)
	r = &catalogv1.Rollout{Id: "r1", Steps: append(r.GetSteps()[2:], &catalogv1.RolloutStep{At: at(3), Text: "resume"})}
	same.updateRollout(catalog.New().Snapshot(), r)
	if got := strings.Join(told, ", "); got != "started, hq/a: failed, hq/b: failed, hq/c: failed, paused, resume" {
		t.Errorf("a root reports %s", got)
	}
	told = nil
	finder().updateRollout(catalog.New().Snapshot(), r)
	if got := strings.Join(told, ", "); got != "hq/b: failed, hq/c: failed, paused, resume" {
		t.Errorf("the next root reports %s", got)
	}
}

// TestSurface_Notifications: the keys that receivers of notifications read still exist.
func TestSurface_Notifications(t *testing.T) {
	now := surface.JSON("event", reflect.TypeFor[notify.Event]())
	maps.Copy(now, surface.JSON("event data", reflect.TypeFor[stepData]()))
	for _, kind := range StepKinds {
		now.Add("event type io.fanout.rollout." + kind)
	}
	now.Add("event type io.fanout.rollout.group")
	maps.Copy(now, surface.JSON("problem data", reflect.TypeFor[notify.Problem]()))
	now.Add("event type io.fanout.problem.began")
	now.Add("event type io.fanout.problem.ended")
	surface.Check(t, "notify", now)
}
