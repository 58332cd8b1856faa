package version

import (
	"os"
	"runtime/debug"
	"strings"
	"testing"
)

func TestVersion(t *testing.T) {
	commit := func(modified string) Commit {
		return commitOf([]debug.BuildSetting{
			{Key: "vcs.revision", Value: "0123456789abcdef"}, {Key: "vcs.time", Value: "2027-01-02T11:04:05+08:00"},
			{Key: "vcs.modified", Value: modified},
		})
	}
	for _, tt := range []struct {
		number string
		commit Commit
		want   string
	}{
		{"1.2.0-dev", commit("false"), "1.2.0-dev.20270102030405.g01234567"},
		{"1.2.0-dev", commit("true"), "1.2.0-dev.20270102030405.g01234567-dirty"},
		{"1.2.0-dev", commitOf(nil), "1.2.0-dev"},
		{"1.2.0", commit("false"), "1.2.0"},
		{"1.2.0", commit("true"), "1.2.0-dirty"},
		{"1.2.0", commitOf(nil), "1.2.0"},
	} {
		if got := tt.commit.extend(tt.number); got != tt.want {
			t.Errorf("%s at %+v is %s, want %s", tt.number, tt.commit, got, tt.want)
		}
	}
}

func TestChartHasTheNumber(t *testing.T) {
	chart, err := os.ReadFile("../../deploy/helm/fanout/Chart.yaml")
	if err != nil {
		t.Fatal(err)
	}
	for _, key := range []string{"version", "appVersion"} {
		if line := key + ": " + Number; !strings.Contains(string(chart), "\n"+line+"\n") {
			t.Errorf("deploy/helm/fanout/Chart.yaml needs the line %q", line)
		}
	}
}

// TestChangelogHasTheNumber keeps later changes from being built under the number of a release.
func TestChangelogHasTheNumber(t *testing.T) {
	changelog, err := os.ReadFile("../../CHANGELOG.md")
	if err != nil {
		t.Fatal(err)
	}
	want := Number
	if strings.HasSuffix(Number, "-dev") {
		want = "Unreleased"
	}
	if _, sections, _ := strings.Cut(string(changelog), "\n## "); !strings.HasPrefix(sections, want) {
		t.Errorf("Number is %s, so the first section of CHANGELOG.md must be %q: see Release in CONTRIBUTING.md", Number, want)
	}
}
