package main

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/testing/testcache"
)

func TestPackageVersion(t *testing.T) {
	t.Parallel()
	commit := time.Date(2026, 12, 23, 22, 18, 34, 0, time.UTC)
	ordered := []struct{ version, want string }{
		{"0000012", "0~20261223221834.0000012"}, // a checksum without a letter
		{"851bf69a", "0~20261223221834.851bf69a"},
		{"851bf69a-dirty", "0~20261223221834.851bf69a.dirty"},
		{"0.5.0", "0.5.0"},
		{"0.6.0-dev", "0.6.0~dev"},
		{"0.6.0-dev.20270101100000.gffff1234", "0.6.0~dev.20270101100000.gffff1234"},
		{"0.6.0-dev.20270101100000.gffff1234-dirty", "0.6.0~dev.20270101100000.gffff1234+0.dirty"},
		{"0.6.0-dev.20270102090000.g00001234", "0.6.0~dev.20270102090000.g00001234"},
		{"0.6.0-rc.1", "0.6.0~rc.1"},
		{"0.6.0", "0.6.0"},
		{"0.9", "0.9"},
		{"v1.4.0-rc.1", "1.4.0~rc.1"},
		{"v1.4.0-rc.1-3-gabc1234", "1.4.0~rc.1+3.gabc1234"},
		{"v1.4.0-rc.2", "1.4.0~rc.2"},
		{"v1.4.0", "1.4.0"},
		{"v1.4.0-dirty", "1.4.0+0.dirty"},
		{"v1.4.0-2-gfff1234", "1.4.0+2.gfff1234"},
		{"v1.4.0-2-gfff1234-dirty", "1.4.0+2.gfff1234.dirty"},
		{"v1.4.0-10-gabc1234", "1.4.0+10.gabc1234"},
		{"1.4.1", "1.4.1"},
		{"v2", "2"},
	}
	for i, tt := range ordered {
		got, err := packageVersion(tt.version, commit)
		if err != nil || got != tt.want {
			t.Errorf("%s: got %q, %v; want %q", tt.version, got, err, tt.want)
		}
		if i == 0 {
			continue
		}
		before := ordered[i-1].want
		if _, err := exec.LookPath("dpkg"); err == nil {
			if err := exec.CommandContext(t.Context(), "dpkg", "--compare-versions", before, "lt", got).Run(); err != nil {
				t.Errorf("dpkg: %s is not before %s: %v", before, got, err)
			}
		}
		if _, err := exec.LookPath("rpm"); err == nil {
			out, err := exec.CommandContext(t.Context(), "rpm", "--eval", `%{lua:print(rpm.vercmp("`+before+`","`+got+`"))}`).CombinedOutput()
			if err != nil || string(out) != "-1\n" {
				t.Errorf("rpm: %s is not before %s: %s, %v", before, got, out, err)
			}
		}
	}
	for _, bad := range []string{"", "feature/x", "1.4.0 beta", "v1.4.0+x~y"} {
		if got, err := packageVersion(bad, commit); err == nil {
			t.Errorf("%q: got %q, want an error", bad, got)
		}
	}
}

func TestVersionIgnoresTags(t *testing.T) {
	for _, program := range []string{"git", "make"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("this test needs %s", program)
		}
	}
	makefile, err := filepath.Abs("../../../Makefile")
	if err != nil {
		t.Fatal(err)
	}
	if err := testcache.DependOn("Makefile"); err != nil {
		t.Fatal(err)
	}
	t.Chdir(t.TempDir())
	output := func(program string, args ...string) string {
		out, err := run([]string{"GIT_CONFIG_GLOBAL=/dev/null"}, program, args...)
		if err != nil {
			t.Fatal(err)
		}
		return string(out)
	}
	build := func() string {
		return output("make", "--dry-run", "--file", makefile, "build", "package") + checkedOut().Version()
	}
	output("git", "init")
	output("git", strings.Fields("-c user.name=test -c user.email=test@example.com commit --allow-empty -m first")...)
	without := build()
	output("git", "tag", "v0.5.0")
	if with := build(); with != without {
		t.Errorf("a tag changes the build from\n%s\nto\n%s", without, with)
	}
}
