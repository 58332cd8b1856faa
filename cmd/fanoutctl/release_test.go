package main

import (
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

const releaseText = "apiVersion: fanout/v1\nkind: Release\nmetadata: {name: shop}\nspec:\n  version: 2.0.0\n  as: stable\n  notes: new checkout\n  refs: ['prod/*']\n"

func write(t *testing.T, name, text string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

// ofRelease returns a rollout that was started from releaseText, or from another file if sum is set.
func ofRelease(t *testing.T, phase, sum string) *catalogv1.Rollout {
	req := &adminv1.StartRolloutRequest{}
	if err := (&app{stdin: strings.NewReader(releaseText)}).prepareRelease(req, "-"); err != nil {
		t.Fatal(err)
	}
	x := release(phase, "succeeded", "succeeded")
	x.Release = req.GetRelease()
	if sum != "" {
		x.Id, x.Release.Sha256, x.Release.Version = sum, sum, "1.9.0"
	}
	return x
}

// TestRelease_Apply: the first time, the rollout gets exactly the digests that were shown.
func TestRelease_Apply(t *testing.T) {
	var asked []*adminv1.StartRolloutRequest
	server := onSocket(t, promoting(&asked))
	plan := "  plan:\n    waves: [{name: all, groups: ['**']}]\n"
	file := write(t, "shop.yaml", releaseText+plan)
	r := runCtl(t, "--server", server, "release", "apply", "-f", file, "--yes", "--supersede")
	if r.code != exitOK || len(asked) != 2 || !asked[0].GetDryRun() || asked[1].GetDryRun() {
		t.Fatalf("%v: %+v", asked, r)
	}
	for i, refs := range [][]string{{"prod/*:2.0.0"}, {"prod/web:2.0@" + digestA}} {
		got := asked[i]
		if !slices.Equal(got.GetRefs(), refs) || got.GetAs() != "stable" || got.GetPlanName() != file || string(got.GetPlan()) != releaseText+plan ||
			!got.GetSupersede() || got.GetRelease().GetNotes() != "new checkout" || got.GetRelease().GetVersion() != "2.0.0" {
			t.Errorf("request %d: %v", i, got)
		}
	}
	asked = nil
	if r := runCtl(t, "--server", server, "release", "apply", "-f", file); r.code != exitUsage || len(asked) != 0 {
		t.Errorf("without a terminal: %v: %+v", asked, r)
	}
	if r := runCtl(t, "--server", server, "release", "apply", "-f", write(t, "bad.yaml", "kind: Plan"), "--yes"); r.code != exitFailed || !strings.Contains(r.err, "expects a release") {
		t.Errorf("%+v", r)
	}
}

// TestRelease_ApplyAgain: the same file starts nothing, and says how the release is.
func TestRelease_ApplyAgain(t *testing.T) {
	file := write(t, "shop.yaml", releaseText)
	for phase, want := range map[string]struct {
		code int
		text string
	}{
		"running":           {exitOK, "applied before; its rollout 7f3a9c2e4b continues"},
		"paused":            {exitOK, "its rollout 7f3a9c2e4b is paused; to see why, run: fanoutctl rollout show 7f3a9c2e4b; to continue it: fanoutctl rollout resume 7f3a9c2e4b"},
		"awaiting-approval": {exitOK, "waits for approval; to decide, run: fanoutctl rollout approve 7f3a9c2e4b"},
		"rolling-back":      {exitOK, "its rollout 7f3a9c2e4b is being rolled back"},
		"succeeded":         {exitOK, "Nothing to do: release shop 2.0.0 has succeeded"},
		"aborted":           {exitFailed, "--again"},
	} {
		var asked []*adminv1.StartRolloutRequest
		server := onSocket(t, &fake{start: func(r *adminv1.StartRolloutRequest) (*adminv1.StartRolloutResponse, error) {
			asked = append(asked, proto.CloneOf(r))
			return &adminv1.StartRolloutResponse{Rollout: ofRelease(t, phase, ""), Existing: true}, nil
		}})
		for _, output := range []string{"table", "json"} { // with json, no dry run comes first
			asked = nil
			r := runCtl(t, "--server", server, "release", "apply", "-f", file, "--yes", "-o", output)
			if r.code != want.code || len(asked) != 1 || output == "table" && !strings.Contains(r.out+r.err, want.text) {
				t.Errorf("%s, %s: %d calls: %+v", phase, output, len(asked), r)
			}
		}
	}
}

func TestRelease_Diff(t *testing.T) {
	old := &adminv1.ImageVersion{Digest: "sha256:" + strings.Repeat("b", 64), Version: "2.1.0"}
	resp := &adminv1.StartRolloutResponse{Rollout: release("pending"), Warnings: []string{"this goes back"}, Versions: []*adminv1.VersionChange{
		{Ref: "prod/web:stable", To: &adminv1.ImageVersion{Digest: digestA, Version: "2.0.0"}, Now: []*adminv1.VersionChange_Now{{Waves: []string{"all"}, Groups: 2, Image: old, Backwards: true}}},
	}}
	server := onSocket(t, &fake{start: func(r *adminv1.StartRolloutRequest) (*adminv1.StartRolloutResponse, error) {
		if !r.GetDryRun() {
			return nil, status.Error(codes.Internal, "a diff must start nothing")
		}
		return resp, nil
	}})
	file := write(t, "shop.yaml", releaseText)
	r := runCtl(t, "--server", server, "release", "diff", "-f", file)
	if r.code != exitNotEqual || !strings.Contains(r.out, "2.0.0 (older)") || !strings.Contains(r.out, "Warning: this goes back") || r.err != "" {
		t.Errorf("%+v", r)
	}
	r = runCtl(t, "--server", server, "release", "diff", "-f", file, "-o", "json")
	var doc map[string]any
	if err := json.Unmarshal([]byte(r.out), &doc); err != nil || doc["different"] != true {
		t.Errorf("%v: %+v", err, r)
	}
	if lacking := append(subset(keys(t, doc, "versions"), "ref to now"), subset(keys(t, doc, "versions", "now"), "waves groups image tag backwards")...); lacking != nil {
		t.Errorf("lacking %v: %s", lacking, r.out)
	}
	resp.Versions[0].Now[0].Image = resp.Versions[0].To
	if r := runCtl(t, "--server", server, "release", "diff", "-f", file); r.code != exitOK || !strings.Contains(r.out, "No difference: 1 image") {
		t.Errorf("%+v", r)
	}
}

func TestRelease_Status(t *testing.T) {
	file := write(t, "shop.yaml", releaseText)
	newer := ofRelease(t, "running", "b1")
	for _, tc := range []struct {
		name, text string
		list       []*catalogv1.Rollout
		code       int
	}{
		{"never applied", "no rollout of release shop 2.0.0 is known", nil, exitNotEqual},
		{"another file", "the last one is 1.9.0, whose rollout b1 is running", []*catalogv1.Rollout{newer}, exitNotEqual},
		{"running", "release shop 2.0.0", []*catalogv1.Rollout{ofRelease(t, "running", "")}, exitNotEqual},
		{"succeeded", "release shop 2.0.0", []*catalogv1.Rollout{ofRelease(t, "succeeded", "")}, exitOK},
		{"rolled back", "7f3a9c2e4b is rolled-back", []*catalogv1.Rollout{ofRelease(t, "rolled-back", "")}, exitFailed},
		{"followed", "A later release followed: 1.9.0", []*catalogv1.Rollout{newer, ofRelease(t, "succeeded", "")}, exitOK},
	} {
		server := onSocket(t, &fake{rollouts: known(tc.list...)})
		if r := runCtl(t, "--server", server, "release", "status", "-f", file); r.code != tc.code || !strings.Contains(r.out+r.err, tc.text) {
			t.Errorf("%s: %+v", tc.name, r)
		}
	}
}

// TestRelease_ChangedSince: if somebody promoted another image by hand, status, diff and apply say so, and how to release the
// same file again. A group that the rollout left out shows another image, too, but nothing was replaced there.
func TestRelease_ChangedSince(t *testing.T) {
	file, old := write(t, "shop.yaml", releaseText), "sha256:"+strings.Repeat("b", 64)
	for _, tc := range []struct {
		name     string
		attempts uint32 // with which hq/a got the release
		want     map[string]string
	}{
		{"replaced", 1, map[string]string{"status": "but other images replaced prod/web:stable since", "apply": "but other images replaced prod/web:stable since",
			"diff": "Other images replaced prod/web:stable since"}},
		{"left out", 0, map[string]string{"status": "succeeded, except for: hq/a", "apply": "which left out hq/a", "diff": "The rollout left out hq/a"}},
	} {
		x := ofRelease(t, "succeeded", "")
		x.Groups[0].Attempts, x.Groups[1].Attempts = 1, tc.attempts
		if tc.attempts == 0 {
			x.Groups[1].Phase = "skipped"
		}
		is := x.GetItems()[0].GetTarget().GetDigest()
		site := func(name, group, digest string) *adminv1.RolloutSite {
			return &adminv1.RolloutSite{Site: name, Group: group, Refs: []*adminv1.SiteRef{{State: "delivered", Want: digest, Digest: digest}}}
		}
		server := onSocket(t, &fake{
			rollouts: func(r *adminv1.RolloutsRequest, s rolloutsStream) error {
				return s.Send(&adminv1.RolloutsResponse{Rollouts: []*catalogv1.Rollout{x}, Sites: []*adminv1.RolloutSite{
					site("hq-a", "hq", is), site("a", "hq/a", old)}})
			},
			start: func(*adminv1.StartRolloutRequest) (*adminv1.StartRolloutResponse, error) {
				return &adminv1.StartRolloutResponse{Rollout: x, Existing: true, Versions: []*adminv1.VersionChange{{Ref: "prod/web:stable",
					To: &adminv1.ImageVersion{Digest: is}, Now: []*adminv1.VersionChange_Now{{Image: &adminv1.ImageVersion{Digest: old}}}}}}, nil
			},
		})
		for verb, want := range tc.want {
			args := []string{"--server", server, "release", verb, "-f", file}
			if verb == "apply" {
				args = append(args, "--yes")
			}
			r := runCtl(t, args...)
			all := strings.Join(strings.Fields(r.out+r.err), " ")
			if !strings.Contains(all, want) || strings.Contains(all, "Nothing to do") || verb != "status" && !strings.Contains(all, "--again") ||
				tc.attempts == 0 && strings.Contains(all, "replaced") {
				t.Errorf("%s: %s: %+v", tc.name, verb, r)
			}
			if code := map[string]int{"diff": exitNotEqual, "status": int(1-tc.attempts) * exitPartial}[verb]; r.code != code {
				t.Errorf("%s: %s: exit code %d, want %d", tc.name, verb, r.code, code)
			}
		}
	}
}

func TestPlan(t *testing.T) {
	text := "apiVersion: fanout/v1\nkind: Plan\nmetadata: {name: canary}\nspec: {waves: [{name: all, groups: ['**']}]}\n"
	stored := []*catalogv1.StoredPlan{{Name: "canary", File: []byte(text), By: "ann"}, {Name: "nights", File: []byte(text), By: "li"}}
	var set *adminv1.SetPlanRequest
	var asked []*adminv1.StartRolloutRequest
	f := promoting(&asked)
	f.plans = func() (*adminv1.PlansResponse, error) { return &adminv1.PlansResponse{Plans: stored}, nil }
	f.setPlan = func(r *adminv1.SetPlanRequest) (*adminv1.SetPlanResponse, error) {
		set = proto.CloneOf(r)
		return &adminv1.SetPlanResponse{Plans: stored, Unchanged: true, Warnings: []string{"group hq/b does not exist"}}, nil
	}
	server := onSocket(t, f)
	file := write(t, "canary.yaml", text)
	if r := runCtl(t, "--server", server, "plan", "apply", "-f", file); r.code != 0 || string(set.GetFile()) != text || set.GetFileName() != file ||
		!strings.Contains(r.err, "Warning: group hq/b") || !strings.Contains(r.err, "stored already") || !strings.Contains(r.out, "nights") {
		t.Errorf("%v: %+v", set, r)
	}
	if r := runCtl(t, "--server", server, "plan", "delete", "canary", "nights"); r.code != 0 || !slices.Equal(set.GetRemove(), []string{"canary", "nights"}) {
		t.Errorf("%v: %+v", set, r)
	}
	r := runCtl(t, "--server", server, "plan", "list", "-o", "json")
	var doc map[string]any
	if err := json.Unmarshal([]byte(r.out), &doc); err != nil || subset(keys(t, doc, "plans"), "name by file") != nil {
		t.Errorf("%v: %+v", err, r)
	}
	// --plan takes a file, or the name of a stored plan.
	for given, name := range map[string]string{"canary": "canary", file: ""} {
		asked = nil
		r := runCtl(t, "--server", server, "promote", "prod/web:2.0", "--plan", given, "--dry-run")
		if r.code != 0 || asked[0].GetStoredPlan() != name || (name == "") != (string(asked[0].GetPlan()) == text) {
			t.Errorf("--plan %s: %v: %+v", given, asked, r)
		}
	}
	if r := runCtl(t, "__complete", "--server", server, "promote", "a:1", "--plan", "c"); !strings.HasPrefix(r.out, "canary\n:0") {
		t.Errorf("%+v", r)
	}
}
