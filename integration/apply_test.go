package integration

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// settingsShell returns a function that runs a script in a directory with the example settings, and expects some words
// in its output. Its fanoutctl calls hq.
func settingsShell(t *testing.T, hq *site) func(script string, words ...string) {
	dir := t.TempDir()
	deploy, err := filepath.Abs("../deploy")
	if err != nil {
		t.Fatal(err)
	}
	sh := func(script string, words ...string) {
		t.Helper()
		cmd := exec.CommandContext(t.Context(), "sh", "-ec", script)
		cmd.Dir = dir
		cmd.Env = []string{"PATH=" + binaries + ":" + os.Getenv("PATH"), "HOME=" + dir, "FANOUT_SERVER=" + hq.fabric, "DEPLOY=" + deploy}
		out, err := cmd.CombinedOutput()
		for _, word := range append(words, "") {
			if err != nil || !strings.Contains(string(out), word) {
				t.Fatalf("%s: %v, want %q in:\n%s", script, err, word, out)
			}
		}
	}
	sh(`cp -r "$DEPLOY/fabric" .
echo '{apiVersion: fanout/v1, kind: Policy, metadata: {name: pay},
  spec: {repositories: [pay/**], delivery: staged, approval: required}}' > pay.yaml`)
	return sh
}

const payWarning = "pay/** no longer needs an approval; the next push goes live"

// TestApply_Pipeline runs the script of docs/operate/settings.md for two commits, the older one last. A third
// commit changes no settings, and has no job.
func TestApply_Pipeline(t *testing.T) {
	if _, err := exec.LookPath("git"); err != nil {
		t.Skip("git is not in PATH")
	}
	t.Parallel()
	sh := settingsShell(t, start(t, spec{name: "hq-a", group: "hq"})["hq-a"])
	sh(`git init -q -b main . && git config user.name ci && git config user.email ci@example.com
job() { git add fabric && git commit -qm "$1" && git clone -q --depth 1 "file://$PWD" "$1"; }
job older
cp pay.yaml fabric
job newer
echo 1.1 > VERSION && git add VERSION && git commit -qm 'Bump the version [skip ci]'`)
	const script = `sh "$DEPLOY/apply-settings.sh" fabric main`
	sh("cd newer; "+script, "Policy pay created")
	sh("cd older; "+script, "Skipped")
	sh("cd older; git remote set-url origin /nowhere; ! " + script)
	sh("cd newer; "+script, "Nothing to change")

	sh("git rm -q fabric/pay.yaml fabric/budgets.yaml fabric/access.yaml; git commit -qm less; cd newer; git pull -q; "+script,
		"Warning: "+payWarning, "Budget offices deleted", "Access stays")
	sh("fanoutctl audit", "warning: "+payWarning)

	sh(`mkdir teams && touch teams/none.yaml && ln -s ../teams fabric/teams && git add teams fabric && git commit -qm link
git -C older pull -q "$PWD" && cp pay.yaml teams && git add teams && git commit -qm 'Behind the link'
git -C older remote set-url origin "$PWD"`)
	sh("cd older; "+script, "Skipped")
}

// TestUpgrade_Apply_Long: apply works at each step of an upgrade from 0.4.0, and so does the fanoutctl of that release.
func TestUpgrade_Apply_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	dir := releasePrograms(t, "33054cca9b5379a2097c49ba45a87cc5252962eb")
	old := func(s *site) { s.binary = filepath.Join(dir, "fanoutd") }
	sites := start(t, spec{name: "hq-a", group: "hq", laid: old}, spec{name: "hq-b", group: "hq", laid: old})
	sh := settingsShell(t, sites["hq-a"])
	leads := func(name string) {
		eventually(t, name+" leads", func() error {
			return exec.CommandContext(t.Context(), filepath.Join(binaries, "fanoutctl"),
				"--server", sites[name].fabric, "member", "lead", name).Run()
		})
	}
	upgrade := func(name string) {
		sites[name].stop()
		sites[name].binary = ""
		sites[name].start()
	}
	applies := func(leader string) {
		t.Helper()
		leads(leader)
		ctl := "fanoutctl --server " + sites[leader].fabric
		sh(ctl+" apply -f fabric -f pay.yaml", "Policy pay created", "Budget offices created")
		sh("fanoutctl apply -f pay.yaml", "Nothing to change")
		sh(ctl+" apply -f fabric/groups.yaml --prune-all --yes", payWarning, "Budget offices deleted")
	}
	applies("hq-a")
	upgrade("hq-a")
	applies("hq-a") // below feature level 9
	applies("hq-b") // the older member has the same settings
	upgrade("hq-b")
	applies("hq-a")

	oldCtl := filepath.Join(dir, "fanoutctl")
	sh(oldCtl+" apply -f fabric -f pay.yaml", "Policy pay created")
	sh(oldCtl+" apply -f fabric --prune --dry-run", payWarning)
	sh(oldCtl+" policy delete pay", payWarning)
}
