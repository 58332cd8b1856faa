package integration

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/crane"
	"github.com/google/go-containerregistry/pkg/name"
)

// pipelinePage returns the submatches of an expression in a section of docs/release/pipelines.md.
func pipelinePage(t *testing.T, heading, expression string) [][]string {
	t.Helper()
	page, err := os.ReadFile(filepath.Join("..", "docs", "release/pipelines.md"))
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(page), "# "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n#")
	found := regexp.MustCompile(expression).FindAllStringSubmatch(section, -1)
	if found == nil {
		t.Fatalf("section %q has no %s", heading, expression)
	}
	return found
}

// runJob runs a script in a directory that is also its home, with only the given variables.
func runJob(t *testing.T, dir, script string, env ...string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), waitLimit)
	defer cancel()
	cmd := exec.CommandContext(ctx, "sh", "-ec", script)
	cmd.Dir, cmd.WaitDelay = dir, waitLimit
	cmd.Env = append([]string{"HOME=" + dir, "PATH=" + binaries + ":" + os.Getenv("PATH")}, env...)
	out, err := cmd.CombinedOutput()
	if t.Logf("$ %s\n%s", script, out); err != nil {
		t.Fatal(err)
	}
	return string(out)
}

// TestPipelines runs the commands of docs/release/pipelines.md, as a user who may only publish.
func TestPipelines(t *testing.T) {
	t.Parallel()
	subnet, home := fmt.Sprintf("127.%d.%d", 1+rand.IntN(250), 1+rand.IntN(250)), t.TempDir()
	hq, gd := &machine{t: t, host: subnet + ".1", dir: t.TempDir()}, &machine{t: t, host: subnet + ".2", dir: t.TempDir()}
	admin := func(want string, args ...string) (out string) {
		t.Helper()
		eventually(t, "fanoutctl "+args[0], func() (err error) {
			if out, err = hq.run(home, "fanoutctl", args...); err != nil {
				return err
			}
			return checkContains(out, want)
		})
		return strings.TrimSpace(out)
	}
	admin("", append([]string{"init", "--site", "hq-a"}, hq.flags()...)...)
	hq.agent("--config", filepath.Join(hq.dir, "etc", "fanoutd.yaml"))
	join := strings.Fields(admin("fanoutd join", "token", "create", "--group", "hq/gd", "--site", "gd-a"))
	stop := gd.agent(append(join[1:], gd.flags()...)...)
	admin("2 sites: 2 synced", "tree")

	const access = "Give the pipeline access"
	for kind, text := range map[string]string{
		"access": "kind: Access\nmetadata: {name: default}\nspec:\n  bindings:\n  - {role: admin, users: [alice]}\n" + pipelinePage(t, access, `  - \{role.*\n`)[0][0],
		"policy": "kind: Policy\nmetadata: {name: releases}\nspec: {repositories: [prod/**], delivery: staged}\n",
	} {
		runJob(t, home, "printenv TEXT > file.yaml; fanoutctl "+kind+" apply -f file.yaml", "TEXT=apiVersion: fanout/v1\n"+text)
	}
	line := admin("fanoutctl join", strings.Fields(pipelinePage(t, access, `(?m)^fanoutctl (.*)`)[0][1])...)
	runJob(t, home, line+" --out ci")
	server := "FANOUT_SERVER=" + strings.Fields(line)[2]
	files := map[string]string{"cert": home + "/ci/tls.crt", "key": home + "/ci/tls.key", "ca": home + "/ci/ca.crt"}

	plain := func(o *crane.Options) { o.Name = append(o.Name, name.Insecure) }
	push := func(ref string) {
		t.Helper()
		if err := crane.Push(image(t, 1<<12, 2), hq.host+":5000/"+ref, plain); err != nil {
			t.Fatal(err)
		}
	}
	served := func(ref string, want bool) {
		t.Helper()
		if _, err := crane.Head(gd.host+":5000/"+ref, plain); (err == nil) != want {
			t.Fatalf("gd-a serves %s: want %t, got error %v", ref, want, err)
		}
	}
	var env []string
	for _, job := range []struct {
		heading, commit, secrets, script string
		contents                         bool // secrets are not files
	}{
		{"GitHub Actions", "GITHUB_SHA", `(\w+): \$\{\{ secrets.FANOUT_(\w+) }}`, "run: \\|\n([^`]*)", true},
		{"GitLab CI", "CI_COMMIT_SHA", `(FANOUT_TLS_(\w+))`, "script:\n +- ([^`]*)", false},
		{"Jenkins", "GIT_COMMIT", `(\w+) = credentials\('fanout-(\w+)'\)`, `sh '(.*)'`, false},
	} {
		tag := fmt.Sprintf("%040x", rand.Uint64())
		env = []string{server, job.commit + "=" + tag, "RUNNER_TEMP=" + t.TempDir()}
		for _, secret := range pipelinePage(t, job.heading, job.secrets) {
			value := files[strings.ToLower(secret[2])]
			if data, err := os.ReadFile(value); err != nil {
				t.Fatal(err)
			} else if job.contents {
				value = strings.TrimSpace(string(data))
			}
			env = append(env, secret[1]+"="+value)
		}
		push("team/app:" + tag)
		out := runJob(t, t.TempDir(), pipelinePage(t, job.heading, job.script)[0][1], env...)
		if served("team/app:"+tag, true); strings.Count(out, "  1 copy") != 1 || strings.Contains(out, "publish.copies") {
			t.Errorf("the number of copies must appear once, without a note:\n%s", out)
		}
	}

	dir := t.TempDir()
	push("prod/web:2.0")
	for i, block := range pipelinePage(t, "Release in waves", "```sh\n([^`]*)") {
		if out := runJob(t, dir, block[1], env...); strings.Contains(out, "Error") {
			t.Error("a command did not exit with 0")
		}
		served("prod/web:2.0", i == 0)
	}

	stop()
	push("team/app:2")
	out := runJob(t, dir, "fanoutctl publish team/app:2 --wait --skip-offline --group 'hq/**'", env...)
	if err := checkContains(out, "1 of 2 sites delivered", "Left out (offline): gd-a"); err != nil {
		t.Error(err)
	}
}
