package main

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/internal/upgrade"
	"github.com/fanout-io/fanout/internal/upgrade/layout"
)

// packUpgrade writes the build for upgrades and the checksums. The content of each program is its architecture.
func packUpgrade(t *testing.T, version string, keys keys) release {
	t.Helper()
	r := release{dir: t.TempDir(), version: version, archs: []string{"amd64", "arm64"}, keys: keys}
	for _, arch := range r.archs {
		if err := os.Mkdir(r.programs(arch), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(r.programs(arch), "fanoutd"), []byte(arch), 0o755); err != nil {
			t.Fatal(err)
		}
	}

	if err := errors.Join(r.upgradeBuild(), r.checksums(), r.signChecksums()); err != nil {
		t.Fatal(err)
	}
	return r
}

func TestUpgradeBuild(t *testing.T) {
	r := packUpgrade(t, "1.4.0-dev.20270108120000.g0123abcd-dirty", keys{})
	build, err := layout.Read(r.upgradeDir())
	if err != nil {
		t.Fatal(err)
	}
	if build.Version != r.version || build.Programs["linux/arm64"] != upgrade.ProgramOf([]byte("arm64")) {
		t.Errorf("the statement is %+v", build.Statement)
	}

	checksums, err := os.ReadFile(filepath.Join(r.dir, "checksums.txt"))
	if err != nil {
		t.Fatal(err)
	}
	if !strings.Contains(string(checksums), "  upgrade/index.json\n") {
		t.Errorf("checksums.txt does not cover the build:\n%s", checksums)
	}
}

func TestUpgradeBuild_NoSemanticVersion(t *testing.T) {
	r := packUpgrade(t, "nightly", keys{})
	if _, err := os.Stat(r.upgradeDir()); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("the directory was written: %v", err)
	}
}
