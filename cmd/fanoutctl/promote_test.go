package main

import (
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

type rolloutsStream = grpc.ServerStreamingServer[adminv1.RolloutsResponse]

// release returns a rollout with one wave of two groups.
func release(phase string, groups ...string) *catalogv1.Rollout {
	r := &catalogv1.Rollout{
		Id: "7f3a9c2e4b", Phase: phase, Actor: "ann", Started: timestamppb.New(timestamp),
		Items: []*catalogv1.RolloutItem{{Repository: "prod/web", Tag: "stable", SourceRepository: "prod/web", SourceTag: "2.0", Target: &catalogv1.Descriptor{Digest: digestA}}},
		Plan:  &catalogv1.Plan{Waves: []*catalogv1.Wave{{Name: "all", Groups: []string{"hq", "hq/a"}, MaxConcurrent: 1, OnFailure: "pause", OnOffline: "skip"}}},
		Waves: []*catalogv1.RolloutWave{{Name: "all", Phase: "running"}},
	}
	for i, g := range []string{"hq", "hq/a"} {
		phase := "pending"
		if i < len(groups) {
			phase = groups[i]
		}
		r.Groups = append(r.Groups, &catalogv1.RolloutGroup{Group: g, Phase: phase})
	}
	return r
}

// promoting returns a fake that starts rollouts and records the requests.
func promoting(asked *[]*adminv1.StartRolloutRequest) *fake {
	return &fake{start: func(r *adminv1.StartRolloutRequest) (*adminv1.StartRolloutResponse, error) {
		*asked = append(*asked, proto.CloneOf(r))
		x := release("pending")
		if r.GetDryRun() {
			x.Id = ""
		}
		return &adminv1.StartRolloutResponse{Rollout: x, Warnings: []string{"hq/b is in no wave"}, Preflight: []*adminv1.PreflightSite{
			{Site: "a", Group: "hq/a", Wave: "all", State: "synced", BytesMissing: 5 << 20, Seconds: -1},
		}}, nil
	}}
}

func TestPromote_DryRun(t *testing.T) {
	var asked []*adminv1.StartRolloutRequest
	server := onSocket(t, promoting(&asked))
	plan := filepath.Join(t.TempDir(), "prod.yaml")
	text := "apiVersion: fanout/v1\nkind: Plan\nmetadata: {name: p}\nspec: {waves: [{name: all, groups: ['**']}]}\n"
	if err := os.WriteFile(plan, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	r := runCtl(t, "--server", server, "promote", "prod/web:2.0", "prod/web:2.0", "prod/api@"+digestA, "--as", "stable", "--plan", plan, "--dry-run", "--supersede")
	if r.code != 0 || len(asked) != 1 {
		t.Fatalf("%d calls: %+v", len(asked), r)
	}
	want := &adminv1.StartRolloutRequest{Refs: []string{"prod/web:2.0", "prod/api@" + digestA}, As: "stable", Plan: []byte(text), PlanName: plan, Supersede: true, DryRun: true}
	if !proto.Equal(asked[0], want) {
		t.Errorf("asked for %v", asked[0])
	}
	for _, text := range []string{"prod/web:stable", "from prod/web:2.0", "hq, hq/a", "5.0 MiB", "unknown", "Warning: hq/b is in no wave"} {
		if !strings.Contains(r.out, text) {
			t.Errorf("no %q in:\n%s", text, r.out)
		}
	}
	r = runCtl(t, "--server", server, "promote", "prod/web:2.0", "--dry-run", "-o", "json")
	var doc map[string]any
	if err := json.Unmarshal([]byte(r.out), &doc); err != nil {
		t.Fatalf("%v: %+v", err, r)
	}
	if lacking := append(subset(keys(t, doc), "schemaVersion dryRun id refs phase wave started waves warnings preflight"), subset(keys(t, doc, "preflight"), "site group wave state reason bytesMissing seconds shows")...); lacking != nil {
		t.Errorf("lacking %v: %s", lacking, r.out)
	}
	if doc["dryRun"] != true || doc["preflight"].([]any)[0].(map[string]any)["seconds"] != nil {
		t.Errorf("%s", r.out)
	}
}

func TestPromote_Asks(t *testing.T) {
	for _, tc := range []struct {
		typed  string
		args   string
		starts bool
	}{
		{"y\n", "", true}, {"YES\n", "", true}, {"yes", "", true}, {"\n", "", false}, {"no\n", "", false}, {"", "", false}, {"y\n", "-o json", true}, {"n\n", "-o json", false},
	} {
		var asked []*adminv1.StartRolloutRequest
		server := onSocket(t, promoting(&asked))
		r := runTyping(t, tc.typed, append([]string{"--server", server, "promote", "prod/web:2.0"}, strings.Fields(tc.args)...)...)
		if !strings.Contains(r.err, "Start the rollout? [y/N]") {
			t.Errorf("%q: not asked: %+v", tc.typed, r)
		}
		if tc.args != "" && !strings.Contains(r.err, "hq, hq/a") || tc.args != "" && !tc.starts && r.out != "" {
			t.Errorf("%q: stdout is for the document: %+v", tc.typed, r)
		}
		if !tc.starts {
			if r.code != exitFailed || len(asked) != 1 || !strings.Contains(r.err, "the rollout was not started") {
				t.Errorf("%q: %d calls: %+v", tc.typed, len(asked), r)
			}
			continue
		}
		// The rollout uses the digests that were shown, even if someone pushes in between.
		if r.code != 0 || len(asked) != 2 || asked[1].GetDryRun() || !slices.Equal(asked[1].GetRefs(), []string{"prod/web:2.0@" + digestA}) || !strings.Contains(r.out, "7f3a9c2e4b") {
			t.Errorf("%q: %v: %+v", tc.typed, asked, r)
		}
	}
}

// TestPromote_RolledBack: what was rolled back needs a confirmation of its own on a terminal. With --yes there is a warning.
func TestPromote_RolledBack(t *testing.T) {
	const warning = "prod/web:2.0 was rolled back by ann at 2026-01-02 03:04:05Z: login is slow, and so were 2 more"
	for _, tc := range []struct {
		typed, args string
		starts      bool
	}{{"y\ny\n", "", true}, {"y\nn\n", "", false}, {"n\n", "", false}, {"", "--yes -o json", true}} {
		var asked []*adminv1.StartRolloutRequest
		f := promoting(&asked)
		start := f.start
		f.start = func(r *adminv1.StartRolloutRequest) (*adminv1.StartRolloutResponse, error) {
			resp, err := start(r)
			b := &adminv1.RolledBack{Ref: "prod/web:2.0", Digest: digestA, Rollout: "r1", By: "ann", Reason: "login is slow",
				At: timestamppb.New(time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC))}
			resp.RolledBack = []*adminv1.RolledBack{b, b, b}
			return resp, err
		}
		r := runTyping(t, tc.typed, append([]string{"--server", onSocket(t, f), "promote", "prod/web:2.0"}, strings.Fields(tc.args)...)...)
		started := len(asked) > 0 && !asked[len(asked)-1].GetDryRun()
		if started != tc.starts || strings.Count(r.err, "was rolled back") != 1 || !strings.Contains(r.err, warning) || strings.Contains(r.err, "Promote it again? [y/N]") != (tc.args == "") {
			t.Errorf("%q %s: started %v: %+v", tc.typed, tc.args, started, r)
		}
	}
}

func TestPromote_Usage(t *testing.T) {
	dir := t.TempDir()
	bad := filepath.Join(dir, "bad.yaml")
	if err := os.WriteFile(bad, []byte("apiVersion: fanout/v1\nkind: Plan\nmetadata: {name: p}\nspec: {waves: [{name: all, gruops: [hq]}]}\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	var asked []*adminv1.StartRolloutRequest
	server := onSocket(t, promoting(&asked))
	for _, tc := range []struct {
		args, text string
		code       int
	}{
		{"promote prod/web:2.0", "--yes", exitUsage},
		{"promote --yes", "at least one REF", exitUsage},
		{"promote web:2.0@sha256:12 --yes", "not a digest", exitUsage},
		{"promote web:2.0 --as sta/ble --yes", "not a tag", exitUsage},
		{"promote web:2.0 --to prod/web:1 --yes", "not a repository", exitUsage},
		{"promote web:2.0 --plan " + bad + " --yes", "bad.yaml:4: unknown key spec.waves[0].gruops", exitFailed},
		{"promote web:2.0 --plan " + dir + "/none.yaml --yes", "no such file", exitFailed},
		{"rollout abort 7f3a9c2e4b", "--yes", exitUsage},
		{"rollout rollback 7f3a9c2e4b", "--yes", exitUsage},
		{"rollout skip 7f3a9c2e4b", "GROUP", exitUsage},
		{"rollout approve 7f3a9c2e4b hq", "hq", exitUsage},
		{"freeze hq --until 3h", "reason", exitUsage},
		{"freeze hq --reason r", "until", exitUsage},
		{"freeze hq --reason r --until tomorrow", "neither a time nor a duration", exitUsage},
		{"freeze hq --reason r --until -3h", "is in the past", exitUsage},
		{"freeze hq --reason r --until 2020-01-01T00:00:00Z", "is in the past", exitUsage},
		{"policy apply", "file", exitUsage},
	} {
		r := runCtl(t, append([]string{"--server", server}, strings.Fields(tc.args)...)...)
		if r.code != tc.code || !strings.Contains(r.err, tc.text) || r.out != "" {
			t.Errorf("%s: %+v", tc.args, r)
		}
	}
	if len(asked) != 0 {
		t.Errorf("the agent was asked: %v", asked)
	}
	for args, text := range map[string]string{"promote --schema": "maxConcurrent", "policy schema": "maxFreeze"} {
		if r := runCtl(t, strings.Fields(args)...); r.code != 0 || !json.Valid([]byte(r.out)) || !strings.Contains(r.out, text) {
			t.Errorf("%s: %+v", args, r)
		}
	}
}

// TestPromote_Nothing: a promotion that changes nothing starts nothing. With --wait its exit code is that of the rollout before.
func TestPromote_Nothing(t *testing.T) {
	before := release("succeeded", "succeeded", "offline")
	server := onSocket(t, &fake{start: func(*adminv1.StartRolloutRequest) (*adminv1.StartRolloutResponse, error) {
		return &adminv1.StartRolloutResponse{Rollout: before, Existing: true}, nil
	}})
	for args, code := range map[string]int{"": exitOK, "--dry-run": exitOK, "--wait": exitPartial} {
		r := runCtl(t, append([]string{"--server", server, "promote", "prod/web:2.0", "--yes"}, strings.Fields(args)...)...)
		if r.code != code || !strings.Contains(r.err, "rollout 7f3a9c2e4b has brought these images") || !strings.Contains(r.out, "hq/a") {
			t.Errorf("%s: %+v", args, r)
		}
	}
}

// TestPromote_NotServed: a promotion that changes nothing names the sites that don't serve its images. It fails only if one
// of them has failed, and not for an image of the rollout before that it does not name.
func TestPromote_NotServed(t *testing.T) {
	refused := &adminv1.SiteRef{State: "failed", Digest: digestA, Reason: "it forbids pulling", Trouble: &treev1.Trouble{Cause: "pull-rule"}}
	promote, apply := "promote prod/api:live --yes", "release apply --yes -f "+write(t, "shop.yaml", releaseText)
	for _, tc := range []struct {
		args, ref string
		site      *adminv1.SiteRef
		code      int
		text      string
	}{
		{promote, "prod/api:live", refused, exitPartial, "prod/api:live at a: it forbids pulling"},
		{promote + " --dry-run", "prod/api:live", refused, exitOK, "prod/api:live at a: it forbids pulling"},
		{promote, "prod/web:stable", refused, exitOK, "Nothing to do"},
		{promote, "prod/api:live", &adminv1.SiteRef{State: "waiting"}, exitOK, "prod/api:live at a: waiting"},
		{promote, "prod/api:live", &adminv1.SiteRef{State: "held", Digest: digestA}, exitOK, "Nothing to do"},
		{apply, "prod/web:stable", refused, exitOK, "prod/web:stable at a: it forbids pulling"},
		{apply + " --wait", "prod/web:stable", refused, exitPartial, "prod/web:stable at a: it forbids pulling"},
	} {
		server := onSocket(t, &fake{
			start: func(*adminv1.StartRolloutRequest) (*adminv1.StartRolloutResponse, error) {
				return &adminv1.StartRolloutResponse{Rollout: ofRelease(t, "succeeded", ""), Existing: true,
					Versions: []*adminv1.VersionChange{{Ref: "prod/api:live", To: &adminv1.ImageVersion{Digest: digestA}}}}, nil
			},
			where: func(r *adminv1.WhereRequest, s grpc.ServerStreamingServer[adminv1.WhereResponse]) error {
				site := &adminv1.SiteRef{State: "delivered", Digest: digestA}
				if r.GetRef() == tc.ref {
					site = proto.CloneOf(tc.site)
				}
				site.Site, site.Group = "a", "hq/a"
				return s.Send(&adminv1.WhereResponse{Sites: []*adminv1.SiteRef{site}})
			},
		})
		r := runCtl(t, append([]string{"--server", server}, strings.Fields(tc.args)...)...)
		if r.code != tc.code || !strings.Contains(r.err, tc.text) || strings.Contains(r.err, "Nothing to do") != (tc.text == "Nothing to do") {
			t.Errorf("%s, %s %s: %+v", tc.args, tc.ref, tc.site.GetState(), r)
		}
	}
}

// TestPromote_Repeated: with --wait, a repeated job ends as the rollout of its first attempt does.
func TestPromote_Repeated(t *testing.T) {
	for phase, code := range map[string]int{"succeeded": exitOK, "failed": exitFailed} {
		server := onSocket(t, &fake{
			start: func(r *adminv1.StartRolloutRequest) (*adminv1.StartRolloutResponse, error) {
				if !r.GetAcceptRunning() {
					return nil, status.Error(codes.FailedPrecondition, "under rollout")
				}
				return &adminv1.StartRolloutResponse{Rollout: release("running", "running"), Existing: true}, nil
			},
			rollouts: func(_ *adminv1.RolloutsRequest, s rolloutsStream) error {
				return s.Send(&adminv1.RolloutsResponse{Rollouts: []*catalogv1.Rollout{release(phase, phase, phase)}})
			},
			where: func(_ *adminv1.WhereRequest, s grpc.ServerStreamingServer[adminv1.WhereResponse]) error {
				return s.Send(&adminv1.WhereResponse{Sites: []*adminv1.SiteRef{{Site: "a", Group: "hq/a", State: "delivered"}}})
			},
		})
		for _, output := range []string{"table", "json"} {
			r := runCtl(t, "--server", server, "promote", "prod/web:2.0", "--yes", "--wait", "-o", output)
			if r.code != code || !strings.Contains(r.err, "their rollout 7f3a9c2e4b continues") {
				t.Errorf("%s, %s: %+v", phase, output, r)
			}
		}
	}
}

func TestPromote_Wait(t *testing.T) {
	for _, tc := range []struct {
		name, text string
		last       *catalogv1.Rollout
		code       int
	}{
		{"succeeded", "", release("succeeded", "succeeded", "succeeded"), exitOK},
		{"partial", "except for: hq/a", release("succeeded", "succeeded", "offline"), exitPartial},
		{"failed", "7f3a9c2e4b is failed", release("failed", "failed"), exitFailed},
		{"aborted", "7f3a9c2e4b is aborted", release("aborted"), exitFailed},
		{"rolled back", "7f3a9c2e4b is rolled-back", release("rolled-back", "rolled-back"), exitFailed},
	} {
		t.Run(tc.name, func(t *testing.T) {
			var asked []*adminv1.StartRolloutRequest
			f := promoting(&asked)
			f.rollouts = func(r *adminv1.RolloutsRequest, s rolloutsStream) error {
				if r.GetId() != "7f3a9c2e4b" || !r.GetWatch() {
					return status.Error(codes.NotFound, "no rollout "+r.GetId())
				}
				for _, x := range []*catalogv1.Rollout{release("running", "running"), release("running", "running"), tc.last} {
					if err := s.Send(&adminv1.RolloutsResponse{Rollouts: []*catalogv1.Rollout{x}, AsOf: timestamppb.New(timestamp), Sites: []*adminv1.RolloutSite{
						{Site: "a", Group: "hq/a", Refs: []*adminv1.SiteRef{{State: "delivered", Digest: digestA, Want: digestA}}},
					}}); err != nil {
						return err
					}
				}
				<-s.Context().Done()
				return s.Context().Err()
			}
			server := onSocket(t, f)
			r := runCtl(t, "--server", server, "promote", "prod/web:2.0", "--yes", "--wait", "-o", "json")
			var doc map[string]any
			if err := json.Unmarshal([]byte(r.out), &doc); err != nil {
				t.Fatalf("not one document: %v: %+v", err, r)
			}
			if r.code != tc.code || !strings.Contains(r.err, tc.text) || doc["phase"] != tc.last.Phase || !strings.Contains(r.err, "wave all: running") {
				t.Errorf("%+v", r)
			}
			if lacking := subset(keys(t, doc, "sites"), "site group ref state digest want time reason"); lacking != nil {
				t.Errorf("lacking %v", lacking)
			}
			// Without a terminal, a watch prints a line for each change.
			r = runCtl(t, "--server", server, "rollout", "watch", "7f3a9c2e4b")
			if r.code != tc.code || strings.Count(r.out, "hq: running") != 1 || strings.Count(r.out, "rollout 7f3a9c2e4b: "+tc.last.Phase) != 1 {
				t.Errorf("%+v", r)
			}
			// With JSON, it prints a document for each change.
			r = runCtl(t, "--server", server, "rollout", "watch", "7f3a9c2e4b", "-o", "json")
			if r.code != tc.code || strings.Count(r.out, "\n") != 2 {
				t.Errorf("%+v", r)
			}
		})
	}
}

func TestPromote_WaitTimesOutOrIsInterrupted(t *testing.T) {
	var asked []*adminv1.StartRolloutRequest
	f := promoting(&asked)
	f.rollouts = func(_ *adminv1.RolloutsRequest, s rolloutsStream) error {
		if err := s.Send(&adminv1.RolloutsResponse{Rollouts: []*catalogv1.Rollout{release("running", "running")}}); err != nil {
			return err
		}
		<-s.Context().Done()
		return s.Context().Err()
	}
	server := onSocket(t, f)
	r := runInVirtualTime(t, f, "rollout", "watch", "7f3a9c2e4b", "--timeout", "300ms")
	if r.code != exitTimeout || !strings.Contains(r.err, "is running and continues") || !strings.Contains(r.err, "fanoutctl rollout watch 7f3a9c2e4b") {
		t.Errorf("%+v", r)
	}
	ctx, interrupt := context.WithCancel(t.Context())
	out, errs := newLocked(), newLocked()
	code := make(chan int, 1)
	go func() {
		code <- run(ctx, []string{"--server", server, "promote", "web:2.0", "--yes", "--wait"}, strings.NewReader(""), out, errs, func(string) string { return "" })
	}()
	out.await(t, "wave all: running")
	interrupt()
	if c := <-code; c != exitInterrupted || !strings.Contains(errs.String(), "7f3a9c2e4b continues") {
		t.Errorf("exit code %d: %s", c, errs)
	}
}
