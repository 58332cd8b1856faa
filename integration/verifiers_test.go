package integration

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func writeText(t *testing.T, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

// listVerifier writes a script that admits the digests in a file. It returns the key verifiers for that script, and a
// function that adds a digest to the file.
func listVerifier(t *testing.T) (key string, allow func(digest string)) {
	dir := t.TempDir()
	script, list := filepath.Join(dir, "verify"), filepath.Join(dir, "allowed")
	writeText(t, script, `grep -qs "${2#*@}" "$1" || { echo "$2 is not on the list"; exit 1; }`)
	key = fmt.Sprintf("verifiers: [{name: listed, command: [/bin/sh, %q, %q]}]\n", script, list)
	return key, func(digest string) { writeText(t, list, digest) }
}

// verifierPolicy writes a policy that requires the verifier of listVerifier.
func verifierPolicy(t *testing.T) (file string) {
	file = filepath.Join(t.TempDir(), "policy.yaml")
	writeText(t, file, "{apiVersion: fanout/v1, kind: Policy, metadata: {name: apps}, "+
		"spec: {repositories: ['app/**'], delivery: cascade, require: [listed]}}")
	return file
}

func TestVerifier_RealProgram(t *testing.T) {
	t.Parallel()
	key, allow := listVerifier(t)
	sites := start(t, spec{name: "hq-a", group: "hq", extra: key}, spec{name: "gd-a", group: "hq/gd"})
	hq, gd := sites["hq-a"], sites["gd-a"]
	hq.mustCtl("apply", "-f", verifierPolicy(t))

	listed := push(t, hq, "app/web:1", image(t, 1<<10, 1))
	hq.requireCtlFails("(app/web@"+listed+" is not on the list)", "publish", "app/web:1")
	allow(listed)
	hq.mustCtl("publish", "app/web:1", "--wait")

	other := push(t, hq, "app/web:1", image(t, 1<<10, 1))
	hq.requireCtlFails("is not on the list", "promote", "app/web:1", "--as", "live", "--yes")
	waitServes(t, gd, "app/web:1", listed)

	hq.mustCtl("publish", "app/web:1@"+other, "--admit", "the list is late", "--wait")
	waitServes(t, gd, "app/web:1", other)
	if audit := hq.mustCtl("audit"); !strings.Contains(audit, other) || !strings.Contains(audit, "the list is late") {
		t.Errorf("the audit log lacks the digest or the reason:\n%s", audit)
	}
}

// TestUpgrade_Verifiers_Long: a leader with 0.7.0 would accept a policy and ignore its verifiers.
func TestUpgrade_Verifiers_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	dir := releasePrograms(t, "1ac0702d73c414f1d77449320d2977338f3738a5")
	old := func(s *site) { s.binary = filepath.Join(dir, "fanoutd") }
	sites := start(t, spec{name: "hq-a", group: "hq", laid: old}, spec{name: "gd-a", group: "hq/gd", laid: old})
	hq, gd := sites["hq-a"], sites["gd-a"]
	policy := verifierPolicy(t)
	hq.requireCtlFails("too old for verifiers", "apply", "-f", policy)
	hq.requireCtlFails("too old for verifiers", "policy", "apply", "-f", policy)

	// The sites below need no upgrade.
	key, allow := listVerifier(t)
	hq.stop()
	hq.binary, hq.extra = "", key
	hq.start()
	eventually(t, "the policy is applied", func() error {
		if out, code := hq.ctl("apply", "-f", policy); code != 0 {
			return fmt.Errorf("exit code %d: %s", code, out)
		}
		return nil
	})
	digest := push(t, hq, "app/web:1", image(t, 1<<10, 1))
	hq.requireCtlFails("is not on the list", "publish", "app/web:1")
	allow(digest)
	hq.mustCtl("publish", "app/web:1", "--wait")
	waitServes(t, gd, "app/web:1", digest)
}
