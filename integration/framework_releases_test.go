// This file has the programs and files of earlier releases.

package integration

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
)

// building is held while an earlier release is built, so that parallel tests build it once.
var building sync.Mutex

// releasePrograms builds the programs of an earlier commit from the git history, and returns their directory. They
// are built once and kept in the user's cache directory. If the history lacks the commit, the test is
// skipped.
func releasePrograms(t testing.TB, commit string) (dir string) {
	t.Helper()
	// The flags are those of .ci/api, so Go compiles a release once for both. Libraries get the flags of the tests, so
	// Go's cache has them. The rest takes longer to optimize than to run.
	return buildRelease(t, commit, commit, "-gcflags=./...=-N -l -dwarf=false")
}

// optimizedReleasePrograms is like releasePrograms, but compiles them like those of the checkout, for
// measurements.
func optimizedReleasePrograms(t testing.TB, commit string) (dir string) {
	t.Helper()
	return buildRelease(t, commit, "optimized-"+commit, "-gcflags=")
}

// buildRelease builds a commit into the named directory of the cache, unless that exists.
func buildRelease(t testing.TB, commit, name, gcflags string) (dir string) {
	t.Helper()
	if out, err := exec.Command("git", "cat-file", "-e", commit+"^{commit}").CombinedOutput(); err != nil {
		t.Skipf("no commit %s in the git history to build the earlier release from; 'git fetch --unshallow' gets it: %v: %s",
			commit, err, out)
	}
	cache, err := os.UserCacheDir()
	if err != nil {
		t.Skipf("no directory to keep the earlier release in: %v", err)
	}
	dir = filepath.Join(cache, "fanout-test", name)
	building.Lock()
	defer building.Unlock()
	if _, err := os.Stat(dir); err == nil {
		return dir
	}
	if err := os.MkdirAll(filepath.Dir(dir), 0o750); err != nil {
		t.Fatal(err)
	}
	work, err := os.MkdirTemp(filepath.Dir(dir), "build-")
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(work)
	run := func(in []byte, name string, args ...string) []byte {
		t.Helper()
		cmd := exec.Command(name, args...)
		var errs bytes.Buffer
		cmd.Stdin, cmd.Stderr = bytes.NewReader(in), &errs
		out, err := cmd.Output()
		if err != nil {
			t.Fatalf("building commit %s: %s: %v: %s", commit, name, err, errs.Bytes())
		}
		return out
	}
	top := strings.TrimSpace(string(run(nil, "git", "rev-parse", "--show-toplevel")))
	run(run(nil, "git", "-C", top, "archive", "--prefix=source/", commit), "tar", "-x", "-C", work)
	// .ci/api uses the same directory, which is part of the key in Go's cache.
	source, bin := filepath.Join(filepath.Dir(dir), "source-"+commit), filepath.Join(work, "bin")
	moveToCache(t, filepath.Join(work, "source"), source)
	run(nil, "go", "-C", source, "build", "-buildvcs=false", gcflags, "-ldflags=-w",
		"-o", bin+string(filepath.Separator), "./cmd/...")
	moveToCache(t, bin, dir)
	return dir
}

// moveToCache renames a directory, unless another run was faster.
func moveToCache(t testing.TB, from, to string) {
	t.Helper()
	if err := os.Rename(from, to); err != nil {
		if _, missing := os.Stat(to); missing != nil {
			t.Fatal(err)
		}
	}
}

// tool is the fanoutctl of a release.
type tool struct {
	t   testing.TB
	dir string
}

// run runs fanoutctl against a site.
func (c tool) run(s *site, args ...string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(c.t.Context(), waitLimit)
	defer cancel()
	cmd := exec.CommandContext(ctx, filepath.Join(c.dir, "fanoutctl"), append([]string{"--server", s.fabric}, args...)...)
	var errs bytes.Buffer
	cmd.Stderr = &errs
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("fanoutctl %s at %s: %w: %s", strings.Join(args, " "), s.name, err, errs.Bytes())
	}
	return out, nil
}

// mustRun runs fanoutctl, which must succeed.
func (c tool) mustRun(s *site, args ...string) []byte {
	c.t.Helper()
	out, err := c.run(s, args...)
	if err != nil {
		c.t.Fatal(err)
	}
	return out
}

// document returns the output of fanoutctl with -o json.
func (c tool) document(s *site, args ...string) (doc any, err error) {
	out, err := c.run(s, append(args, "-o", "json")...)
	if err == nil {
		err = json.Unmarshal(out, &doc)
	}
	return doc, err
}

// checkNothingLost returns an error if the second document lacks something from the first, or has another value. It may
// have more keys, because later versions add some. The keys in moving are not compared.
func checkNothingLost(was, is any, moving ...string) error {
	switch was := was.(type) {
	case map[string]any:
		now, _ := is.(map[string]any)
		for key, value := range was {
			if slices.Contains(moving, key) {
				continue
			}
			// An object is left out when it is empty, so only its keys show whether something is lost.
			object, _ := value.(map[string]any)
			if _, ok := now[key]; !ok && len(object) == 0 {
				return fmt.Errorf("%s is missing", key)
			}
			if err := checkNothingLost(value, now[key], moving...); err != nil {
				return fmt.Errorf("%s: %w", key, err)
			}
		}
	case []any:
		now, _ := is.([]any)
		if len(now) != len(was) {
			return fmt.Errorf("%d in place of %d: %v", len(now), len(was), is)
		}
		for i := range was {
			if err := checkNothingLost(was[i], now[i], moving...); err != nil {
				return fmt.Errorf("%d: %w", i, err)
			}
		}
	default:
		if was == "pending" && (is == "staging" || is == "staged") {
			return nil // the content of a later wave was still arriving
		}
		if was != is {
			return fmt.Errorf("%v in place of %v", is, was)
		}
	}
	return nil
}

// TestCheckNothingLost: a group's reason also stands in its sentences, which go when the reason has ended.
func TestCheckNothingLost(t *testing.T) {
	for key, isLost := range map[string]bool{"reason": false, "text": true} {
		was := map[string]any{"sentences": map[string]any{key: "waits"}}
		if err := checkNothingLost(was, map[string]any{}, "reason"); (err != nil) != isLost {
			t.Errorf("without %s: %v", key, err)
		}
	}
}

// storageFormats are the formats that releases have written, each with its first commit, and with the
// releases that write it. See docs/upgrade.md.
var storageFormats = []struct {
	format  int
	commit  string
	refused bool // by a group at today's feature level
}{
	{1, "d3720f48d6a75d6f55448dee5e112168db9e08c2", true},
	{2, "348c790cb1a222f8fec6ededfa69ff7230c9c05e", true},
	{3, "31b10281e7bdca892748d6c96d2ed02ad6cbb559", true},
	{4, "15fc5afddf4cc01e6ececebe4d56bf5fb78efdb9", true},
	{4, "c4a26b8c244463027a4af138e163b1541c9fdd2a", true},
	{5, "9fe4409e591bf84bf0306eb6096f807f497991ec", true},
	{6, "020d7aa742f7081a7505636c11f61a09106f61bc", true},
	{6, "a52c61ef93b7a32ece8dbfc1031e631eb1fe69fd", true},
	{7, "0585a924d205b692ef1552dc1718b06cb348d1a9", true},
	{8, "f0f9bd54a67ad0a583057e39f302316455881563", true},
	{9, "f3cb5cde482e9e48827476bbc3258cb68ddfce79", true},
	{9, "33054cca9b5379a2097c49ba45a87cc5252962eb", true},
	{10, "db5cd02bf2cb36173b0667c39e63ffaedf743e82", true},
	{11, "99b681a01c0c0e658c1f913e74744f4f4f120da0", true},
	{12, "1ac0702d73c414f1d77449320d2977338f3738a5", true},
}

// Files that users of the first release have written.
const (
	oldConfig = `labels: {tier: %s}
subscribe: {repositories: ["**"], exclude: [scratch/**], keep: 0}
sweep: {interval: 5m}
scrub: {interval: 168h}
drift: {changed: repair, deleted: repair}
limits: {download: 1Gbps, upload: 1Gbps, spool: 2GiB}
`
	oldPublish  = "publish: {repositories: [\"**\"], exclude: [scratch/**], existing: ignore, deletes: ignore, copies: 2}\n"
	oldPolicies = `apiVersion: fanout/v1
kind: Policy
metadata: {name: releases}
spec:
  repositories: [prod/**]
  delivery: staged
  maxFreeze: 72h
---
apiVersion: fanout/v1
kind: Policy
metadata: {name: hotfix}
spec:
  repositories: [hotfix/**]
  delivery: cascade
`
	oldPlan = `apiVersion: fanout/v1
kind: Plan
metadata: {name: by-tier}
spec:
  timezone: Asia/Shanghai
  defaults: {maxConcurrent: 50%, onFailure: pause, onOffline: skip, deadline: 72h}
  waves:
  - name: provinces
    groups: [hq/gd]
    window: {allow: ["0 0 * * * / 24h"]}
    gates: {after: [{approval: {}}]}
  - name: cities
    selector: {matchLabels: {tier: city}}
    maxFailures: 10%
    soak: 1s
`
)
