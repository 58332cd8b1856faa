package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/app/settings"
)

// busyHeadquarters gets the policy of another team right after the first dry run.
type busyHeadquarters struct {
	fake
	mu     sync.Mutex
	stored settings.Settings
}

func (h *busyHeadquarters) ApplySettings(_ context.Context, req *adminv1.ApplySettingsRequest) (*adminv1.ApplySettingsResponse, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	merged, err := settings.Merge(h.stored, req)
	if err != nil {
		return nil, err
	}
	merged.Response.Warnings = settings.RemovedProtections(h.stored, merged.Next, nil)
	h.stored.Policies = []*catalogv1.Policy{{Name: "pay", Repositories: []string{"pay/**"}, Delivery: "staged"}}
	return merged.Response, nil
}

// settingsDir returns a directory with one file of n documents.
func settingsDir(t *testing.T, n int, kind, spec string) string {
	var text strings.Builder
	for i := range n {
		fmt.Fprintf(&text, "---\napiVersion: fanout/v1\nkind: %s\nmetadata: {name: d%d}\nspec: %s\n", kind, i, spec)
	}
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "f.yaml"), []byte(text.String()), 0o600); err != nil {
		t.Fatal(err)
	}
	return dir
}

// Without --yes, apply deletes nothing that it has not shown.
func TestApply_AsksAboutWhatCameMeanwhile(t *testing.T) {
	dir := settingsDir(t, 1, "Policy", "{repositories: [shop/**], delivery: staged}")
	for _, tt := range []struct {
		flags, typed  string
		asks, deletes bool
	}{
		{"--prune", "n\n", true, false},
		{"--prune-all", "y\n", true, true},
		{"--prune --yes", "", false, true},
	} {
		args := []string{"--server", onSocket(t, &busyHeadquarters{}), "apply", "-f", dir}
		r := runTyping(t, tt.typed, append(args, strings.Fields(tt.flags)...)...)
		asks, deletes := strings.Contains(r.err, "Policy pay would be deleted"), strings.Contains(r.out, "Policy pay deleted")
		if asks != tt.asks || deletes != tt.deletes || strings.Count(r.err, "Warning: pay/** no longer") != 1 {
			t.Errorf("%s: %+v", tt.flags, r)
		}
	}
}

// The approval of documents that are already stored is the intended use, and gets no warning.
func TestApply_WarnsOfApprovalInAdvance(t *testing.T) {
	dir := settingsDir(t, 1, "Group", "{groups: ['hq/*'], subscribe: {keep: 1}}")
	files, err := (&app{}).readSettings(applyFlags{paths: []string{dir}})
	if err != nil {
		t.Fatal(err)
	}
	for name, tt := range map[string]struct {
		stored settings.Settings
		flag   string
		warns  bool
	}{
		"in advance":  {settings.Settings{}, "--allow-removals", true},
		"afterwards":  {files, "--allow-removals", false},
		"no approval": {settings.Settings{}, "--yes", false},
	} {
		r := runCtl(t, "--server", onSocket(t, &busyHeadquarters{stored: tt.stored}), "apply", "-f", dir, tt.flag)
		if r.code != 0 || strings.Contains(r.err, "approves every mistake") != tt.warns {
			t.Errorf("%s: %+v", name, r)
		}
	}
}

func TestApply_RefusesWithoutAnAgent(t *testing.T) {
	partial := settingsDir(t, 1, "Policy", "{repositories: [shop/**], delivery: staged}")
	if err := os.Symlink("../submodule/teams", filepath.Join(partial, "teams")); err != nil {
		t.Fatal(err)
	}
	for want, dir := range map[string]string{
		"would delete":     partial,
		"has no files":     t.TempDir(),
		"have no settings": settingsDir(t, 0, "", ""),
		"257 policies":     settingsDir(t, 257, "Policy", "{repositories: [shop/**], delivery: staged}"),
		"3300 budgets":     settingsDir(t, 3300, "Budget", "{groups: [hq/city], link: [{rate: 1Mbps}]}"),
	} {
		r := runCtl(t, "--server", closedPort(t), "apply", "-f", dir, "--prune-all", "--dry-run")
		if r.code != exitFailed || !strings.Contains(r.err, want) {
			t.Errorf("want %q: %+v", want, r)
		}
	}
}

// Like an older headquarters, this one does not confirm the limit for passwords.
func TestApply_LimitPasswordsAtOlderHeadquarters(t *testing.T) {
	dir := settingsDir(t, 1, "Access", "{limitPasswords: true, bindings: [{role: admin, users: [ann]}]}")
	files, err := filepath.Glob(filepath.Join(dir, "*"))
	if err != nil {
		t.Fatal(err)
	}
	for _, command := range []string{"apply", "access apply"} {
		args := append(strings.Fields(command), "-f", files[0], "--server", onSocket(t, &olderHeadquarters{}))
		if r := runCtl(t, args...); r.code == 0 || !strings.Contains(r.err, "too old for limitPasswords") {
			t.Errorf("%s: %+v", command, r)
		}
	}
}

// olderHeadquarters has the feature level from before limitPasswords.
type olderHeadquarters struct{ busyHeadquarters }

func (*olderHeadquarters) Members(context.Context, *adminv1.MembersRequest) (*adminv1.MembersResponse, error) {
	return &adminv1.MembersResponse{Group: "hq", Level: 11}, nil
}
