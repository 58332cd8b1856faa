// This file makes the package and the builds for the tests of upgrades through the tree.

package integration

import (
	"bytes"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/feature"
	selfupgrade "github.com/fanout-io/fanout/internal/upgrade"
)

var (
	realTrials     = flag.Bool("upgrade.real-times", false, "do not shorten the trials of upgrades")
	patchToolchain = flag.String("upgrade.patch-go", "", "another Go for the patch release, such as go1.27.3")
)

// packagedVersion is the version with which all test programs are linked. Each other version has the same length.
const packagedVersion = "7.100.0-plain"

// testVersion returns the nth version after the package's. fault is "plain", or a word that
// testdata/selfupgrade/faults.go knows.
func testVersion(n int, fault string) string { return fmt.Sprintf("7.%d.0-%s", 100+n, fault) }

// trialTimes returns the values of upgrade.TrialTime and upgrade.TrialLimit in the test programs.
func trialTimes() (length, limit time.Duration) {
	if *realTrials {
		return selfupgrade.TrialTime, selfupgrade.TrialLimit
	}
	return 4 * time.Second, 45 * time.Second
}

// sourceEdit replaces a text in a file of the repository, for one build.
type sourceEdit struct{ file, old, new string }

// dialEdits let a test build refuse its own connections.
var dialEdits = []sourceEdit{
	{"internal/env/env.go", "new(net.Dialer).DialContext", "(&net.Dialer{Control: TestDialControl}).DialContext"},
	{"internal/env/env.go", "// Real returns", "var TestDialControl = net.Dialer{}.Control\n\n// Real returns"},
}

// patchEdit adds code and a text to a package that is linked early. So most addresses in the program change, as
// they do in a real patch release.
var patchEdit = sourceEdit{
	file: "pkg/catalog/level.go",
	old:  "\tlevel := cmd.GetLevel()\n",
	new: `	if count := len(cmd.GetChanges()); count > 1<<28 {
		return refuse(ErrInvalid, "a command with %d changes at level %d: send fewer at a time", count, cmd.GetLevel())
	}
	level := cmd.GetLevel()
`,
}

// levelEdits add a feature level, and move a real feature to it.
var levelEdits = []sourceEdit{
	{"internal/feature/feature.go", fmt.Sprint("const Latest = ", feature.Latest), fmt.Sprint("const Latest = ", feature.Latest+1)},
	{"internal/feature/feature.go", fmt.Sprint("\tVerifiers = ", feature.Verifiers), "\tVerifiers = Latest"},
}

// Each of these functions builds its program at most once, and returns its path.
var (
	packagedProgram    = sync.OnceValues(func() (string, error) { return compileForUpgrade("package", "fanoutd") })
	patchedProgram     = sync.OnceValues(func() (string, error) { return compileForUpgrade("patch", "fanoutd", patchEdit) })
	higherLevelProgram = sync.OnceValues(func() (string, error) { return compileForUpgrade("level", "fanoutd", levelEdits...) })
	upgradablePackage  = sync.OnceValues(packForUpgrade)
)

// compileForUpgrade builds a command as "make package" does, but with some edits and the faults. The program stays
// in bin, so that the next run need not link it again.
func compileForUpgrade(variant, command string, edits ...sourceEdit) (string, error) {
	overlay, err := writeOverlay(slices.Concat(dialEdits, edits))
	if err != nil {
		return "", err
	}

	env := []string{"CGO_ENABLED=0"}
	if variant == "patch" && *patchToolchain != "" {
		env = append(env, "GOTOOLCHAIN="+*patchToolchain)
	}

	linkerFlags := "-s -w -X main.version=" + packagedVersion
	if *realTrials {
		variant += "-real-times"
	} else {
		length, limit := trialTimes()
		linkerFlags += fmt.Sprintf(" -X main.testTrialTime=%s -X main.testTrialLimit=%s", length, limit)
	}

	program, err := filepath.Abs(filepath.Join("..", "bin", "self-upgrade", variant, command))
	if err != nil {
		return "", err
	}
	return program, goInRepository(env,
		"build", "-overlay", overlay, "-trimpath", "-buildvcs=false", "-ldflags", linkerFlags, "-o", program, "./cmd/"+command)
}

// writeOverlay returns the path of a file for "go build -overlay".
func writeOverlay(edits []sourceEdit) (string, error) {
	dir, err := os.MkdirTemp(binaries, "overlay-")
	if err != nil {
		return "", err
	}

	replacements := map[string]string{"cmd/fanoutd/test_faults.go": "integration/testdata/selfupgrade/faults.go"}
	for i, edit := range edits {
		source, isEdited := replacements[edit.file]
		if !isEdited {
			source = filepath.Join("..", edit.file)
		}
		text, err := os.ReadFile(source)
		if err != nil {
			return "", err
		}
		if count := strings.Count(string(text), edit.old); count != 1 {
			return "", fmt.Errorf("%s has %q %d times, want once: adapt the test's edit", edit.file, edit.old, count)
		}

		replacements[edit.file] = filepath.Join(dir, fmt.Sprint(i))
		edited := strings.Replace(string(text), edit.old, edit.new, 1)
		if err := os.WriteFile(replacements[edit.file], []byte(edited), 0o644); err != nil {
			return "", err
		}
	}

	overlay, err := json.Marshal(map[string]any{"Replace": replacements})
	if err != nil {
		return "", err
	}
	file := filepath.Join(dir, "overlay.json")
	return file, os.WriteFile(file, overlay, 0o644)
}

// goInRepository runs the command go in the root of the repository, with more environment variables.
func goInRepository(env []string, args ...string) error {
	cmd := exec.Command("go", args...)
	cmd.Dir = ".."
	cmd.Env = slices.Concat(os.Environ(), []string{"GOFLAGS="}, env)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("go %s: %w\n%s", strings.Join(args, " "), err, out)
	}
	return nil
}

// packForUpgrade makes the package for Debian with nfpm, and returns its path. Only the completions and the lists
// of parts are left empty.
func packForUpgrade() (string, error) {
	agent, err := packagedProgram()
	if err != nil {
		return "", err
	}
	if _, err := compileForUpgrade("package", "fanoutctl"); err != nil {
		return "", err
	}

	dist := filepath.Join(binaries, "dist")
	if err := os.CopyFS(filepath.Join(dist, "linux-"+runtime.GOARCH), os.DirFS(filepath.Dir(agent))); err != nil {
		return "", err
	}
	if err := os.Mkdir(filepath.Join(dist, "completions"), 0o755); err != nil {
		return "", err
	}
	for _, file := range []string{
		"completions/fanoutctl.bash", "completions/fanoutctl.fish", "completions/fanoutctl.zsh", "licenses.txt", "fanout.spdx.json",
	} {
		if err := os.WriteFile(filepath.Join(dist, file), nil, 0o644); err != nil {
			return "", err
		}
	}

	deb := filepath.Join(dist, "fanout.deb")
	env := []string{"ARCH=" + runtime.GOARCH, "DIST=" + dist, "PACKAGE_VERSION=" + strings.Replace(packagedVersion, "-", "~", 1)}
	return deb, goInRepository(env,
		"tool", "-modfile=tools/go.mod", "nfpm", "package", "--config", "deploy/packages/nfpm.yaml", "--packager", "deb", "--target", deb)
}

// readBuilt returns the content of the file that a function builds.
func readBuilt(t *testing.T, build func() (string, error)) []byte {
	t.Helper()
	file, err := build()
	if err != nil {
		t.Fatal(err)
	}
	content, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	return content
}

// withVersion returns a copy of a program that has another version. That is much faster than linking it again.
func withVersion(t *testing.T, build func() (string, error), version string) []byte {
	t.Helper()
	if len(version) != len(packagedVersion) {
		t.Fatalf("the version %s must be as long as %s", version, packagedVersion)
	}
	return bytes.ReplaceAll(readBuilt(t, build), []byte(packagedVersion), []byte(version))
}
