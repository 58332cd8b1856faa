package main

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

var timestamp = time.Date(2026, 11, 24, 8, 0, 0, 0, time.UTC)

// known returns the responses for the given rollouts, in as many parts as possible.
func known(list ...*catalogv1.Rollout) func(*adminv1.RolloutsRequest, rolloutsStream) error {
	return func(r *adminv1.RolloutsRequest, s rolloutsStream) error {
		if r.GetId() == "" {
			rest := list
			for ; r.GetParts() && len(rest) > 1; rest = rest[1:] {
				if err := s.Send(&adminv1.RolloutsResponse{Rollouts: rest[:1], AsOf: timestamppb.New(timestamp)}); err != nil {
					return err
				}
			}
			return s.Send(&adminv1.RolloutsResponse{Rollouts: rest, AsOf: timestamppb.New(timestamp)})
		}
		for _, x := range list {
			if x.GetId() == r.GetId() {
				return s.Send(&adminv1.RolloutsResponse{Rollouts: []*catalogv1.Rollout{x}, AsOf: timestamppb.New(timestamp)})
			}
		}
		return status.Errorf(codes.NotFound, "no rollout %q is kept; 'fanoutctl rollout list' lists those that are", r.GetId())
	}
}

// TestRolloutList_Parts: the list of old rollouts may come in several messages.
func TestRolloutList_Parts(t *testing.T) {
	var all []*catalogv1.Rollout
	for _, id := range []string{"r3", "r2", "r1"} {
		r := release("succeeded", "succeeded")
		r.Id = id
		all = append(all, r)
	}
	r := runCtl(t, "--server", onSocket(t, &fake{rollouts: known(all...)}), "rollout", "list", "--all", "-o", "json")
	var doc struct{ Rollouts []struct{ ID string } }
	if err := json.Unmarshal([]byte(r.out), &doc); err != nil || len(doc.Rollouts) != 3 || doc.Rollouts[0].ID != "r3" || doc.Rollouts[2].ID != "r1" {
		t.Errorf("%v: %+v", err, r)
	}
}

func TestRollout_Shape(t *testing.T) {
	server := onSocket(t, &fake{rollouts: known(release("running", "running"))})
	for args, want := range map[string][]string{
		"rollout list":            {"schemaVersion asOf rollouts", "rollouts:id refs phase wave started"},
		"rollout show 7f3a9c2e4b": {"schemaVersion id refs phase wave started waves sites steps", "refs:ref digest", "waves:name phase groups", "waves/groups:group phase reason"},
	} {
		r := runCtl(t, append([]string{"--server", server, "-o", "json"}, strings.Fields(args)...)...)
		var doc map[string]any
		if err := json.Unmarshal([]byte(r.out), &doc); err != nil || r.code != 0 {
			t.Fatalf("%s: %v: %+v", args, err, r)
		}
		for _, w := range want {
			path, names, nested := strings.Cut(w, ":")
			if !nested {
				path, names = "", w
			}
			if lacking := subset(keys(t, doc, strings.FieldsFunc(path, func(r rune) bool { return r == '/' })...), names); lacking != nil {
				t.Errorf("%s: lacking %v: %s", args, lacking, r.out)
			}
		}
		if strings.Contains(r.out, "null") || !strings.Contains(r.out, `"schemaVersion": 1`) || !strings.Contains(r.out, `"wave": "all"`) {
			t.Errorf("%s", r.out)
		}
	}
	if r := runCtl(t, "--server", server, "rollout", "show", "nope"); r.code != exitFailed || !strings.Contains(r.err, "fanoutctl rollout list") {
		t.Errorf("%+v", r)
	}
	empty := onSocket(t, &fake{rollouts: known()})
	if r := runCtl(t, "--server", empty, "rollout", "list", "-o", "json"); r.code != 0 || !strings.Contains(r.out, `"rollouts": []`) {
		t.Errorf("%+v", r)
	}
}

func TestRollout_Steer(t *testing.T) {
	var asked []*adminv1.SteerRolloutRequest
	server := onSocket(t, &fake{rollouts: known(release("running", "running")), steer: func(r *adminv1.SteerRolloutRequest) (*adminv1.SteerRolloutResponse, error) {
		asked = append(asked, proto.CloneOf(r))
		if r.GetReason() == "no" {
			return nil, status.Error(codes.FailedPrecondition, "rollout 7f3a9c2e4b waits for no approval")
		}
		if r.GetReason() == "again" {
			return &adminv1.SteerRolloutResponse{Rollout: release("paused", "running"), Unchanged: "rollout 7f3a9c2e4b is paused: lunch"}, nil
		}
		return &adminv1.SteerRolloutResponse{Rollout: release("paused", "running")}, nil
	}})
	if r := runCtl(t, "--server", server, "rollout", "pause", "7f3a9c2e4b", "--reason", "again"); r.code != 0 || r.err != "Nothing was changed: rollout 7f3a9c2e4b is paused: lunch.\n" {
		t.Errorf("%+v", r)
	}
	for args, want := range map[string]*adminv1.SteerRolloutRequest{
		"pause X --reason why":      {Id: "X", Verb: "pause", Reason: "why"},
		"resume 7f3a9c2e4b":         {Id: "7f3a9c2e4b", Verb: "resume"},
		"approve X --yes":           {Id: "X", Verb: "approve"},
		"reject X --reason bad":     {Id: "X", Verb: "reject", Reason: "bad"},
		"skip X hq/a":               {Id: "X", Verb: "skip", Group: "hq/a"},
		"retry X hq/a":              {Id: "X", Verb: "retry", Group: "hq/a"},
		"abort X --yes":             {Id: "X", Verb: "abort"},
		"rollback X --yes":          {Id: "X", Verb: "rollback"},
		"rollback X --yes -o json":  {Id: "X", Verb: "rollback"},
		"rollback X --yes --frozen": {Id: "X", Verb: "rollback", Past: "freezes"},
	} {
		asked = nil
		r := runCtl(t, append([]string{"--server", server, "rollout"}, strings.Fields(args)...)...)
		if r.code != 0 || len(asked) != 1 || !proto.Equal(asked[0], want) || !strings.Contains(r.out, "paused") {
			t.Errorf("%s: %v: %+v", args, asked, r)
		}
	}
	if r := runCtl(t, "--server", server, "rollout", "rollback", "7f3a9c2e4b", "--frozen", "--yes"); !strings.Contains(r.err, "Frozen groups keep their tags") {
		t.Errorf("an older version does not know --frozen: %+v", r)
	}
	if r := runCtl(t, "--server", server, "rollout", "approve", "7f3a9c2e4b", "--reason", "no"); r.code != exitFailed || !strings.Contains(r.err, "waits for no approval") {
		t.Errorf("%+v", r)
	}
	// Commands that are hard to undo show the rollout and ask for confirmation.
	for verb, question := range map[string]string{"abort": "Abort rollout 7f3a9c2e4b?", "rollback": "Roll back rollout 7f3a9c2e4b?"} {
		asked = nil
		r := runTyping(t, "n\n", "--server", server, "rollout", verb, "7f3a9c2e4b")
		if r.code != exitFailed || len(asked) != 0 || !strings.Contains(r.err, question) || !strings.Contains(r.err, "prod/web:stable") || !strings.Contains(r.err, "the rollout was not changed") {
			t.Errorf("%s: %v: %+v", verb, asked, r)
		}
		if r := runTyping(t, "y\n", "--server", server, "rollout", verb, "7f3a9c2e4b"); r.code != 0 || len(asked) != 1 {
			t.Errorf("%s: %v: %+v", verb, asked, r)
		}
	}
}

// TestRollout_ResumeWouldFail: resume says that it would roll back, and asks only on a terminal.
func TestRollout_ResumeWouldFail(t *testing.T) {
	paused := release("paused", "succeeded", "failed")
	paused.Plan.Waves[0].OnFailure = "rollback"
	resumed := 0
	steer := func(*adminv1.SteerRolloutRequest) (*adminv1.SteerRolloutResponse, error) {
		resumed++
		return &adminv1.SteerRolloutResponse{Rollout: release("rolling-back")}, nil
	}
	server := onSocket(t, &fake{rollouts: known(paused), steer: steer})
	resume := []string{"--server", server, "rollout", "resume", "7f3a9c2e4b"}
	const warning = "is rolled back at once, because wave all has too many failed groups: hq/a"

	if r := runTyping(t, "n\n", resume...); r.code != exitFailed || resumed != 0 || !strings.Contains(r.err, warning) {
		t.Errorf("on a terminal: %d requests, %+v", resumed, r)
	}
	if r := runCtl(t, resume...); r.code != 0 || resumed != 1 || !strings.Contains(r.err, warning) {
		t.Errorf("in a script: %d requests, %+v", resumed, r)
	}
	if r := runCtl(t, "--server", server, "rollout", "show", "7f3a9c2e4b"); !strings.Contains(r.out, "applies onFailure: rollback") {
		t.Errorf("rollout show: %+v", r)
	}

	// A failure that has caused the pause is accepted.
	paused.Groups[1].Counted = true
	if r := runTyping(t, "", resume...); r.code != 0 || resumed != 2 || r.err != "" {
		t.Errorf("with an accepted failure: %d requests, %+v", resumed, r)
	}
}

// TestRollout_AbortOfARollback: what an abort does while a rollout is being rolled back is asked in other words.
func TestRollout_AbortOfARollback(t *testing.T) {
	for _, undone := range []*catalogv1.Undone{nil, {By: "ann"}} {
		r := release("rolling-back")
		r.Undone = undone
		server := onSocket(t, &fake{rollouts: known(r)})
		want := "Groups that have not gone back keep the release."
		if undone != nil {
			want = "All groups still return to their previous images"
		}
		got := runTyping(t, "n\n", "--server", server, "rollout", "abort", r.GetId())
		if !strings.Contains(got.err, want) || strings.Contains(got.err, "Groups that have the release keep it") {
			t.Errorf("%+v", got)
		}
	}
}

// TestRollout_RollbackBelowAHotfix: the question names the refs that stay where a hotfix has changed them.
func TestRollout_RollbackBelowAHotfix(t *testing.T) {
	r := release("running")
	for i := range 7 {
		r.Items = append(r.Items, &catalogv1.RolloutItem{Repository: fmt.Sprint("prod/s", i), Tag: "live", SupersededBy: "r2"})
	}
	r.Items = append(r.Items, &catalogv1.RolloutItem{Repository: "prod/api", Tag: "live", SupersededBy: "r3"})
	server := onSocket(t, &fake{rollouts: known(r)})
	want := "return to their previous images. Groups that have rollout r2 keep its prod/s0:live, prod/s1:live, prod/s2:live, prod/s3:live, " +
		"prod/s4:live, and 2 more. Groups that have rollout r3 keep its prod/api:live. [y/N]"
	if got := runTyping(t, "n\n", "--server", server, "rollout", "rollback", r.GetId()); !strings.Contains(got.err, want) {
		t.Errorf("%+v", got)
	}
	if got := runTyping(t, "n\n", "--server", server, "rollout", "abort", r.GetId()); strings.Contains(got.err, "keep its") {
		t.Errorf("%+v", got)
	}
}

// TestRollout_RollbackOfANewTag: people read that tags disappear which the rollout brought first, and afterwards which refs stayed.
func TestRollout_RollbackOfANewTag(t *testing.T) {
	const digestNew = "sha256:bbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbb"
	r := &catalogv1.Rollout{Id: "r1", Phase: "succeeded", Plan: &catalogv1.Plan{Waves: []*catalogv1.Wave{{}}}, Waves: []*catalogv1.RolloutWave{{Name: "all"}},
		Items: []*catalogv1.RolloutItem{{Repository: "web", Tag: "1", Target: &catalogv1.Descriptor{Digest: digestNew}}, {Repository: "api", Tag: "live"},
			{Repository: "db", Tag: "1", SupersededBy: "r2"}},
		Groups: []*catalogv1.RolloutGroup{{Group: "hq", Before: []string{digestNew, "", ""}}, {Group: "hq/a", Before: []string{"", digestA, ""}}}}
	server := onSocket(t, &fake{rollouts: known(r)})
	if got := runTyping(t, "n\n", "--server", server, "rollout", "rollback", "r1"); !strings.Contains(got.err, " New tags are deleted: web:1. [y/N]") {
		t.Errorf("%+v", got)
	}
	r.Phase = "rolled-back"
	if got := runCtl(t, "--server", server, "rollout", "show", "r1"); !strings.Contains(got.out, "db:1 stayed as rollout r2 had left it: fanoutctl rollout show r2") {
		t.Errorf("%+v", got)
	}
}

// TestRollout_RollbackToHalfARelease: before and after a rollback, people learn that some groups return to a release that ended half
// way.
func TestRollout_RollbackToHalfARelease(t *testing.T) {
	phase := "succeeded"
	server := onSocket(t, &fake{rollouts: func(_ *adminv1.RolloutsRequest, s rolloutsStream) error {
		return s.Send(&adminv1.RolloutsResponse{Rollouts: []*catalogv1.Rollout{release(phase)}, HalfWay: []string{"r1"}})
	}})
	if r := runTyping(t, "n\n", "--server", server, "rollout", "rollback", "7f3a9c2e4b"); !strings.Contains(r.err, "had rollout r1, which did not reach all, return to its images") {
		t.Errorf("%+v", r)
	}
	if r := runCtl(t, "--server", server, "rollout", "rollback", "7f3a9c2e4b", "--yes"); !strings.Contains(r.err, "run: fanoutctl rollout rollback r1") {
		t.Errorf("in a script: %+v", r)
	}
	phase = "rolled-back"
	if r := runCtl(t, "--server", server, "rollout", "show", "7f3a9c2e4b"); !strings.Contains(r.out, "run: fanoutctl rollout rollback r1") {
		t.Errorf("%+v", r)
	}
}

// TestRollout_RollbackOfAPushedTag: people learn that headquarters keeps a bad image that was pushed to the tag itself.
func TestRollout_RollbackOfAPushedTag(t *testing.T) {
	earlier := "sha256:" + strings.Repeat("e", 64)
	for _, tt := range []struct {
		name, atHeadquarters, below string
		wantWarning                 bool
	}{
		{"a pushed tag", digestA, earlier, true},
		{"a new tag", digestA, "", false},
		{"a promoted digest", earlier, earlier, false},
	} {
		rollout := release("rolling-back", "staged", "running") // the wave of headquarters has not begun
		rollout.Groups[0].Before = []string{tt.atHeadquarters}
		rollout.Groups[1].Before = []string{tt.below}
		server := onSocket(t, &fake{
			rollouts: func(_ *adminv1.RolloutsRequest, s rolloutsStream) error {
				return s.Send(&adminv1.RolloutsResponse{Rollouts: []*catalogv1.Rollout{rollout}})
			},
			steer: func(*adminv1.SteerRolloutRequest) (*adminv1.SteerRolloutResponse, error) {
				return &adminv1.SteerRolloutResponse{Rollout: rollout}, nil
			},
		})
		r := runCtl(t, "--server", server, "rollout", "rollback", rollout.GetId(), "--yes")
		warned := strings.Contains(r.err, "this image of prod/web:stable stays at hq,")
		if r.code != exitOK || warned != tt.wantWarning {
			t.Errorf("%s: %+v", tt.name, r)
		}
	}
}

// TestRollout_RollbackOfASharedImage: people read that an image stays which another product has, too.
func TestRollout_RollbackOfASharedImage(t *testing.T) {
	server := onSocket(t, &fake{rollouts: func(_ *adminv1.RolloutsRequest, s rolloutsStream) error {
		return s.Send(&adminv1.RolloutsResponse{Rollouts: []*catalogv1.Rollout{release("succeeded")}, Shared: map[string]string{"prod/cache:7.2": "r2"}})
	}})
	const want = " Groups that have rollout r2 keep its prod/cache:7.2."
	if got := runTyping(t, "n\n", "--server", server, "rollout", "rollback", release("").GetId()); !strings.Contains(got.err, "previous images."+want+" [y/N]") {
		t.Errorf("%+v", got)
	}
}

func TestRollout_WatchGoesOnWhenAgentRestarts(t *testing.T) {
	var calls atomic.Int32
	server := onSocket(t, &fake{rollouts: func(_ *adminv1.RolloutsRequest, s rolloutsStream) error {
		phase := "running"
		if calls.Add(1) > 1 {
			phase = "succeeded"
		}
		if err := s.Send(&adminv1.RolloutsResponse{Rollouts: []*catalogv1.Rollout{release(phase, "succeeded", "succeeded")}}); err != nil {
			return err
		}
		return status.Error(codes.Unavailable, "stopping")
	}})
	r := runCtl(t, "--server", server, "rollout", "watch", "7f3a9c2e4b")
	if r.code != exitOK || calls.Load() != 2 || !strings.Contains(r.err, "retrying") || !strings.Contains(r.out, "rollout 7f3a9c2e4b: succeeded") {
		t.Errorf("%d calls: %+v", calls.Load(), r)
	}
}

func TestRollout_WatchDrawsOnATerminal(t *testing.T) {
	server := onSocket(t, &fake{rollouts: func(_ *adminv1.RolloutsRequest, s rolloutsStream) error {
		for _, x := range []*catalogv1.Rollout{release("running", "running"), release("running", "running"), release("succeeded", "succeeded", "succeeded")} {
			if err := s.Send(&adminv1.RolloutsResponse{Rollouts: []*catalogv1.Rollout{x}}); err != nil {
				return err
			}
		}
		return nil
	}})
	out, errs := newLocked(), newLocked()
	a := newApp(strings.NewReader(""), out, errs, func(string) string { return "" })
	a.stdoutCaps = screen.Fixed(80, 40, false)
	if code := a.run(t.Context(), []string{"--server", server, "rollout", "watch", "7f3a9c2e4b"}); code != exitOK {
		t.Fatalf("%d: %s", code, errs)
	}
	// The second update overwrites the first, and skips lines that are unchanged.
	if text := out.String(); strings.Count(text, "rollout 7f3a9c2e4b") != 2 || strings.Count(text, "\x1b[8A") != 1 {
		t.Errorf("%q", text)
	}
}

func TestRollout_Completion(t *testing.T) {
	ended := release("succeeded", "succeeded")
	ended.Id, ended.Settled = "00ff12", true
	server := onSocket(t, &fake{rollouts: known(release("running", "running"), ended), policies: func() (*adminv1.PoliciesResponse, error) {
		return &adminv1.PoliciesResponse{Policies: []*catalogv1.Policy{{Name: "releases"}, {Name: "hotfix"}}}, nil
	}})
	for args, want := range map[string]string{
		"rollout show ":             "7f3a9c2e4b\trunning: prod/web:stable 00ff12\tsucceeded: prod/web:stable",
		"rollout pause ":            "7f3a9c2e4b\trunning: prod/web:stable",
		"rollout resume ":           "",
		"rollout rollback 7":        "7f3a9c2e4b\trunning: prod/web:stable",
		"rollout skip 7f3a9c2e4b h": "hq hq/a",
		"rollout pause 7f3a9c2e4b ": "",
		"policy delete hotfix ":     "releases",
	} {
		r := runCtl(t, append([]string{"__complete", "--server", server}, strings.Split(args, " ")...)...)
		words, _, _ := strings.Cut(r.out, ":4")
		if got := strings.Join(strings.Split(strings.TrimSpace(words), "\n"), " "); r.code != 0 || got != want {
			t.Errorf("%s: %q; want %q", args, got, want)
		}
	}
}

func TestPolicy(t *testing.T) {
	list := []*catalogv1.Policy{{Name: "a", Repositories: []string{"a/**"}, Delivery: "cascade"}, {Name: "b", Repositories: []string{"b/**"}, Delivery: "staged", MaxFreeze: durationpb.New(time.Hour)}}
	var asked *adminv1.SetPoliciesRequest
	server := onSocket(t, &fake{
		policies: func() (*adminv1.PoliciesResponse, error) { return &adminv1.PoliciesResponse{Policies: list}, nil },
		setPolicies: func(r *adminv1.SetPoliciesRequest) (*adminv1.SetPoliciesResponse, error) {
			asked = proto.CloneOf(r)
			if slices.Contains(r.GetRemove(), "c") {
				return nil, status.Error(codes.NotFound, `there is no policy "c"; 'fanoutctl get policies' lists them`)
			}
			return &adminv1.SetPoliciesResponse{Policies: r.GetPolicies()}, nil
		},
	})
	r := runCtl(t, "--server", server, "policy", "list", "-o", "json")
	var doc map[string]any
	if err := json.Unmarshal([]byte(r.out), &doc); err != nil {
		t.Fatalf("%v: %+v", err, r)
	}
	if lacking := subset(keys(t, doc, "policies"), "name repositories delivery maxFreezeSeconds"); lacking != nil {
		t.Errorf("lacking %v: %s", lacking, r.out)
	}
	file := "apiVersion: fanout/v1\nkind: Policy\nmetadata: {name: releases}\nspec: {repositories: ['prod/**'], delivery: staged, maxFreeze: 72h}\n"
	for _, prune := range []bool{false, true} {
		args := []string{"--server", server, "policy", "apply", "-f", "-"}
		if prune {
			args = append(args, "--prune")
		}
		r := runTyping(t, file, args...)
		if r.code != 0 || len(asked.GetPolicies()) != 1 || asked.GetUpsert() == prune || asked.GetPolicies()[0].GetMaxFreeze().AsDuration() != 72*time.Hour || !strings.Contains(r.out, "releases") {
			t.Errorf("%v: %+v", asked, r)
		}
	}
	asked = nil
	if r := runTyping(t, strings.Replace(file, "staged", "later", 1), "--server", server, "policy", "apply", "-f", "-"); r.code != exitFailed || asked != nil || !strings.Contains(r.err, "delivery") {
		t.Errorf("%v: %+v", asked, r)
	}
	r = runCtl(t, "--server", server, "policy", "delete", "a")
	if r.code != 0 || !asked.GetUpsert() || len(asked.GetPolicies()) != 0 || !slices.Equal(asked.GetRemove(), []string{"a"}) {
		t.Errorf("%v: %+v", asked, r) // the agent removes it; fanoutctl doesn't send back a list that it has read
	}
	if r := runCtl(t, "--server", server, "policy", "delete", "b", "c"); r.code != exitFailed || !strings.Contains(r.err, `no policy "c"`) {
		t.Errorf("%v: %+v", asked, r)
	}
}

func TestFreeze(t *testing.T) {
	var asked *adminv1.SetFreezeRequest
	server := onSocket(t, &fake{freeze: func(r *adminv1.SetFreezeRequest) (*adminv1.SetFreezeResponse, error) {
		asked = proto.CloneOf(r)
		if r.GetThaw() {
			return &adminv1.SetFreezeResponse{}, nil
		}
		return &adminv1.SetFreezeResponse{Freeze: &catalogv1.Freeze{Group: r.GetGroup(), Reason: r.GetReason(), Until: r.GetUntil(), By: "li"}}, nil
	}})
	before := time.Now()
	r := runCtl(t, "--server", server, "freeze", "hq/a", "--reason", "stocktaking", "--until", "36h", "-o", "json")
	at := asked.GetUntil().AsTime()
	if r.code != 0 || asked.GetGroup() != "hq/a" || asked.GetReason() != "stocktaking" || asked.GetThaw() || at.Before(before.Add(36*time.Hour-time.Second)) || at.After(time.Now().Add(36*time.Hour)) {
		t.Errorf("%v: %+v", asked, r)
	}
	if !strings.Contains(r.out, `"frozen": true`) || !strings.Contains(r.out, `"until": "`) {
		t.Errorf("%s", r.out)
	}
	r = runCtl(t, "--server", server, "freeze", "hq/a", "--reason", "stocktaking", "--until", "2099-10-01T06:00:00+08:00")
	if r.code != 0 || !asked.GetUntil().AsTime().Equal(time.Date(2099, 9, 30, 22, 0, 0, 0, time.UTC)) || !strings.Contains(r.out, "frozen until 2099-09-30 22:00:00Z") {
		t.Errorf("%v: %+v", asked, r)
	}
	if r := runCtl(t, "--server", server, "thaw", "hq/a"); r.code != 0 || !asked.GetThaw() || asked.GetGroup() != "hq/a" || !strings.Contains(r.out, "not frozen") {
		t.Errorf("%v: %+v", asked, r)
	}
}

func TestRollback_Wait(t *testing.T) {
	frozen := release("rolled-back", "rolled-back", "offline")
	frozen.Undone = &catalogv1.Undone{Frozen: &catalogv1.Exception{}}
	for _, tc := range []struct {
		first, last *catalogv1.Rollout
		code        int
	}{
		{release("rolling-back"), release("rolled-back", "rolled-back", "pending"), exitOK},
		{release("rolling-back"), release("rolled-back", "rolled-back", "offline"), exitPartial},
		{release("rolling-back"), release("aborted"), exitFailed},
		{frozen, release("rolled-back", "rolled-back", "rolled-back"), exitOK},
	} {
		for _, g := range append(tc.first.GetGroups(), tc.last.GetGroups()...) {
			if g.GetPhase() != "pending" {
				g.Attempts = 1
			}
		}
		server := onSocket(t, &fake{
			steer: func(*adminv1.SteerRolloutRequest) (*adminv1.SteerRolloutResponse, error) {
				return &adminv1.SteerRolloutResponse{Rollout: tc.first}, nil
			},
			rollouts: func(r *adminv1.RolloutsRequest, s rolloutsStream) error {
				if err := known(tc.first)(r, s); err != nil {
					return err
				}
				return known(tc.last)(r, s)
			},
		})
		r := runCtl(t, "--server", server, "rollout", "rollback", "7f3a9c2e4b", "--yes", "--wait", "-o", "json")
		if r.code != tc.code || !json.Valid([]byte(r.out)) {
			t.Errorf("%v: %+v", tc.last, r)
		}
	}
}
