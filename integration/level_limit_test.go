package integration

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/view"
)

// heldLevel is the feature level of 0.7.0.
const heldLevel = 11

// TestLevelLimit_Long upgrades a headquarters and a city of one member each from 0.7.0, with a limit for the feature
// level. They do real work, and then go back to 0.7.0 with their data in place. After a second upgrade, a reload
// lifts the limit.
func TestLevelLimit_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	old := releasePrograms(t, "1ac0702d73c414f1d77449320d2977338f3738a5")
	useOld := func(s *site) { s.binary = filepath.Join(old, "fanoutd") }
	u := &upgrade{
		t:         t,
		old:       tool{t, old},
		now:       tool{t, binaries},
		files:     t.TempDir(),
		delivered: map[string]string{},
		documents: map[string]any{},
	}
	u.sites = start(t,
		spec{name: "hq-a", group: "hq", laid: useOld},
		spec{name: "sz-a", group: "hq/sz", laid: useOld},
	)
	hq, city := u.sites["hq-a"], u.sites["sz-a"]
	u.old.mustRun(hq, "policy", "apply", "-f", u.file("policies.yaml", oldPolicies))
	u.work(u.old, "installed")

	// The earlier version must read a snapshot of the new one, and also the log after that snapshot.
	limit := fmt.Sprintf("  maxFeatureLevel: %d\n", heldLevel)
	u.restartAll("", limit)
	u.work(u.now, "upgraded")
	u.forceSnapshot(hq)
	u.requireNewFeaturesRefused()
	u.work(u.now, "logged")
	u.waitLevel(heldLevel)

	// A rollout and a freeze continue in the earlier version.
	waiting := push(t, hq, "prod/api:waiting", image(t, 16<<10, 1))
	u.published("prod/api:waiting", waiting)
	plan := u.file("approval.yaml", cityPlan("approval", "{before: [{approval: {}}]}"))
	u.now.mustRun(hq, "promote", "prod/api:waiting", "--plan", plan, "--yes")
	id := hq.waitRolloutAwaitsApproval()
	u.now.mustRun(city, "freeze", "hq/sz", "--reason", "stocktaking", "--until", "10h")
	for _, command := range []string{"images --all", "policy list", "rollout list", "deletions"} {
		doc, err := u.old.document(hq, strings.Fields(command)...)
		if err != nil {
			t.Fatal(err)
		}
		u.documents[command] = doc
	}

	u.restartAll(filepath.Join(old, "fanoutd"), "")
	u.old.mustRun(city, "thaw", "hq/sz")
	u.requireSameDocuments(hq)
	u.old.mustRun(hq, "rollout", "approve", id, "--yes")
	u.delivered["prod/api:waiting"] = waiting
	u.work(u.old, "back")
	u.old.mustRun(hq, "undo", "app/gone:logged")
	waitServes(t, city, "app/gone:logged", u.kept)

	u.restartAll("", limit)
	u.work(u.now, "again")
	u.waitLevel(heldLevel)
	for _, s := range u.sites {
		s.reloadWithoutLimit()
	}
	u.waitLevel(catalog.FeatureLevel)
	u.work(u.now, "final")
}

// TestLevelLimit_ReplacedProgram: on the way back, the earlier package reloads the newer agent, whose key is gone by
// then. That must not lift the limit.
func TestLevelLimit_ReplacedProgram(t *testing.T) {
	t.Parallel()
	program := filepath.Join(t.TempDir(), "fanoutd")
	if out, err := exec.Command("cp", filepath.Join(binaries, "fanoutd"), program).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	hq := start(t, spec{name: "hq-a", group: "hq", laid: func(s *site) {
		s.binary = program
		s.raftKeys = fmt.Sprintf("  maxFeatureLevel: %d\n", heldLevel)
	}})["hq-a"]

	if err := errors.Join(os.Remove(program), os.WriteFile(program, nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	hq.reloadWithoutLimit()
	eventually(t, "the agent refuses the reload", func() error {
		hq.mu.Lock()
		defer hq.mu.Unlock()
		if !strings.Contains(hq.log.String(), "so has the installed program") {
			return errors.New("its log does not say so")
		}
		return nil
	})
}

// TestLevelLimit_Playbook checks how the playbook's script edits each form of the section raft.
func TestLevelLimit_Playbook(t *testing.T) {
	if _, err := exec.LookPath("python3"); err != nil {
		t.Skip("this test needs python3")
	}
	t.Parallel()
	file := filepath.Join(t.TempDir(), "fanoutd.yaml")
	requireEdit := func(level, want string) {
		t.Helper()
		out, err := exec.Command("python3", "../deploy/ansible/files/limit-level.py", file, level).CombinedOutput()
		got, _ := os.ReadFile(file)
		if err != nil || string(got) != want {
			t.Errorf("level %s: got %q, want %q (%v: %s)", level, got, want, err, out)
		}
	}

	for _, test := range []struct{ before, after string }{
		{"raft:\n  listen: a\n", "raft:\n  maxFeatureLevel: 11\n  listen: a\n"},
		{"raft: # why\n# how\n\n    listen: a\n", "raft: # why\n# how\n\n    maxFeatureLevel: 11\n    listen: a\n"},
		{"site: a\nraft: {listen: a}\n", "site: a\nraft: {maxFeatureLevel: 11, listen: a}\n"},
	} {
		if err := os.WriteFile(file, []byte(test.before), 0o600); err != nil {
			t.Fatal(err)
		}
		requireEdit("11", test.after)
		requireEdit("11", test.after)
		requireEdit("0", test.before)
	}
}

// reloadWithoutLimit removes raft.maxFeatureLevel from a site's configuration, and makes its agent reload that.
func (s *site) reloadWithoutLimit() {
	s.t.Helper()
	s.raftKeys = ""
	if err := os.WriteFile(filepath.Join(s.dir, "fanoutd.yaml"), []byte(s.config()), 0o600); err != nil {
		s.t.Fatal(err)
	}
	s.signal(syscall.SIGHUP)
}

// cityPlan returns a plan whose only wave has the city and the given gates.
func cityPlan(name, gates string) string {
	return fmt.Sprintf("apiVersion: fanout/v1\nkind: Plan\nmetadata: {name: %s}\nspec:\n  waves:\n"+
		"  - {name: city, groups: [hq/sz], soak: 1s, gates: %s}\n", name, gates)
}

// restartAll restarts all agents with a program, and with further lines in the section raft. An empty program is the
// current build.
func (u *upgrade) restartAll(program, raftKeys string) {
	for _, s := range u.sites {
		s.stop()
		s.binary = program
		s.raftKeys = raftKeys
		s.start()
		s.waitReady()
	}
}

// work pushes, deletes and promotes, with tags that have the name of a step. It then checks that both
// sites serve the images of all steps so far.
func (u *upgrade) work(c tool, step string) {
	t, hq, city := u.t, u.sites["hq-a"], u.sites["sz-a"]
	t.Helper()
	for _, ref := range []string{"app/web:" + step, "app/web:latest"} {
		u.delivered[ref] = push(t, hq, ref, image(t, 16<<10, 2))
	}

	gone := "app/gone:" + step
	deleted := push(t, hq, gone, image(t, 16<<10, 1))
	waitServes(t, city, gone, deleted)
	c.mustRun(hq, "unpublish", gone, "--wait")
	if step == "logged" {
		u.kept = deleted
	}

	release := "prod/web:" + step
	u.delivered[release] = push(t, hq, release, image(t, 16<<10, 2))
	u.published(release, u.delivered[release])
	c.mustRun(hq, "promote", release, "--yes", "--wait")

	for ref, digest := range u.delivered {
		waitServes(t, hq, ref, digest)
		waitServes(t, city, ref, digest)
	}
}

// forceSnapshot stores large plans until a site has taken a snapshot of its raft log.
func (u *upgrade) forceSnapshot(s *site) {
	u.t.Helper()
	round := 0
	eventually(u.t, s.name+" has taken a snapshot", func() error {
		round++
		padding := fmt.Sprintf("# %d %s\n", round, strings.Repeat("x", catalog.MaxPlan-1000))
		var plans []string
		for i := range 12 {
			plans = append(plans, cityPlan(fmt.Sprint("large-", i), "{}")+padding)
		}
		u.now.mustRun(s, "apply", "-f", u.file("large.yaml", strings.Join(plans, "---\n")))

		snapshots, err := filepath.Glob(filepath.Join(s.dir, "raft", "snapshots", "*[0-9]", "meta.json"))
		if err == nil && len(snapshots) == 0 {
			return errors.New("there is none")
		}
		return err
	})
}

// requireNewFeaturesRefused asks headquarters for features of the next level. The earlier version would accept
// these changes if it found them in the log, since it does not see their new fields.
func (u *upgrade) requireNewFeaturesRefused() {
	t, hq := u.t, u.sites["hq-a"]
	t.Helper()
	const advice = "held back by raft.maxFeatureLevel at hq-a"
	policy := strings.Replace(oldPolicies, "  maxFreeze: 72h\n", "  require: [scanner]\n", 1)
	hq.requireCtlFails(advice, "policy", "apply", "-f", u.file("verified.yaml", policy))

	u.published("prod/api:refused", push(t, hq, "prod/api:refused", image(t, 1<<10, 1)))
	check := fmt.Sprintf("{during: [{check: {url: 'http://%s/readyz'}}]}", hq.http)
	hq.requireCtlFails(advice, "promote", "prod/api:refused", "--plan", u.file("during.yaml", cityPlan("during", check)), "--yes")

	if list := hq.mustCtl("member", "list"); !strings.Contains(list, "limits the group to 11 with raft.maxFeatureLevel") {
		t.Errorf("member list does not show the limit:\n%s", list)
	}
}

// requireSameDocuments checks that the earlier version answers as the current one did before it was stopped.
func (u *upgrade) requireSameDocuments(s *site) {
	u.t.Helper()
	for command, was := range u.documents {
		eventually(u.t, command+" says what it did", func() error {
			is, err := u.old.document(s, strings.Fields(command)...)
			return errors.Join(err, checkNothingLost(was, is, "asOf"))
		})
	}
}

// waitLevel waits until all groups have a feature level.
func (u *upgrade) waitLevel(want uint32) {
	u.t.Helper()
	for _, s := range u.sites {
		eventually(u.t, s.name+" has the feature level", func() error {
			var members view.Members
			s.ctlJSON(&members, "member", "list")
			if members.FeatureLevel != want {
				return fmt.Errorf("level %d, want %d", members.FeatureLevel, want)
			}
			return nil
		})
	}
}
