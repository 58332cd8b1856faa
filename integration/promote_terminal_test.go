package integration

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/pkg/view"
)

// TestPromote_AtATerminal: a release manager works in a terminal. The preflight is shown, followed by a
// question, and only yes starts the rollout. After that, skip, retry, approve, reject, abort and rollback are
// used.
func TestPromote_AtATerminal(t *testing.T) {
	t.Parallel()
	sites := start(t,
		spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd"}, spec{name: "sz-a", group: "hq/gd/sz"}, spec{name: "hn-a", group: "hq/hn"},
	)
	hq := sites["hq-a"]
	plan := filepath.Join(t.TempDir(), "plan.yaml")
	if err := os.WriteFile(plan, []byte(`apiVersion: fanout/v1
kind: Plan
metadata: {name: two}
spec:
  waves:
  - {name: canary, groups: [hq/gd/sz], gates: {after: [{approval: {}}]}}
  - {name: rest, groups: ["**"]}
`), 0o600); err != nil {
		t.Fatal(err)
	}
	releases := []string{}
	for _, tag := range []string{"1", "2"} {
		releases = append(releases, push(t, hq, "app/web:"+tag, image(t, 1<<14, 1)))
		hq.waitDeliveredEverywhere("app/web:"+tag, releases[len(releases)-1])
	}
	promote := func(tag string) *typist {
		return hq.ctlInTerminal("promote", "app/web:"+tag, "--as", "stable", "--plan", plan)
	}

	for _, no := range []struct {
		what, typed string
		code        int
	}{{"no", "n\n", 1}, {"nothing", "\n", 1}, {"the end of input", "\x04", 1}, {"an interrupt", "\x03", 130}} {
		seen, code := promote("1").answerAndWait("Start the rollout? [y/N]", no.typed)
		if code != no.code || code == 1 && !strings.Contains(seen, "the rollout was not started") {
			t.Errorf("%s: exit %d: %s", no.what, code, seen)
		}
		for _, shown := range []string{"canary", "hq/gd/sz", "rest", "hq/hn"} {
			if !strings.Contains(seen, shown) {
				t.Errorf("the preflight does not show %s: %s", shown, seen)
			}
		}
	}
	if list, err := ctlTextAndJSON[view.Rollouts](hq, "rollout", "list"); err != nil || len(list.Rollouts) != 0 {
		t.Fatalf("a rollout without a yes: %v: %+v", err, list)
	}
	if _, errs, code := hq.ctlWithStderr("promote", "app/web:1", "--as", "stable", "--plan", plan); code != 2 || !strings.Contains(string(errs), "--yes") {
		t.Errorf("without a terminal: exit %d: %s", code, errs)
	}

	begin := func(tag string) string {
		t.Helper()
		if seen, code := promote(tag).answerAndWait("Start the rollout? [y/N]", "y\n"); code != 0 {
			t.Fatalf("exit %d: %s", code, seen)
		}
		list, err := ctlTextAndJSON[view.Rollouts](hq, "rollout", "list")
		if err != nil || len(list.Rollouts) == 0 {
			t.Fatalf("%v: %+v", err, list)
		}
		return list.Rollouts[0].ID // the newest
	}
	does := func(args ...string) {
		t.Helper()
		if _, errs, code := hq.ctlWithStderr(append([]string{"rollout"}, args...)...); code != 0 {
			t.Fatalf("rollout %v: exit %d: %s", args, code, errs)
		}
	}
	is := func(id, phase string, words ...string) {
		t.Helper()
		eventually(t, fmt.Sprint("the rollout is ", phase, words), func() error {
			var doc view.Rollout
			out, err := hq.getDocument(&doc, "rollouts/"+id)
			if err != nil || doc.Phase != phase {
				return fmt.Errorf("%v: %s", err, out)
			}
			return checkContains(string(out), words...)
		})
	}

	first := begin("1")
	is(first, "awaiting-approval")
	waitServes(t, sites["sz-a"], "app/web:stable", releases[0])
	does("skip", first, "hq/hn")
	is(first, "awaiting-approval", "skipped")
	does("retry", first, "hq/hn") // its wave has not started yet, so it is included again
	does("skip", first, "hq/hn")
	if err := checkGone(t, sites["gd-a"], "app/web:stable"); err != nil {
		t.Error(err)
	}
	does("approve", first, "--reason", "looks well")
	is(first, "succeeded", "looks well", "skipped")
	waitServes(t, sites["gd-a"], "app/web:stable", releases[0])
	if err := checkGone(t, sites["hn-a"], "app/web:stable"); err != nil {
		t.Errorf("a group that was left out: %v", err)
	}

	second := begin("2")
	is(second, "awaiting-approval")
	waitServes(t, sites["sz-a"], "app/web:stable", releases[1])
	does("reject", second, "--reason", "too slow")
	is(second, "paused", "too slow")
	if seen, code := hq.ctlInTerminal("rollout", "abort", second).answerAndWait("Groups that have the release keep it. [y/N]", "y\n"); code != 0 {
		t.Errorf("exit %d: %s", code, seen)
	}
	is(second, "aborted")
	waitServes(t, sites["sz-a"], "app/web:stable", releases[1])
	waitServes(t, sites["gd-a"], "app/web:stable", releases[0])
	if seen, code := hq.ctlInTerminal("rollout", "rollback", second).answerAndWait("All groups return to their previous images. [y/N]", "y\n"); code != 0 {
		t.Errorf("exit %d: %s", code, seen)
	}
	is(second, "rolled-back")
	waitServes(t, sites["sz-a"], "app/web:stable", releases[0])
}
