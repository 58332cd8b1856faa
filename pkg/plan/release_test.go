package plan_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/docs/schemas"
	"github.com/fanout-io/fanout/pkg/plan"
)

// TestParseRelease is TestParse for releases.
func TestParseRelease(t *testing.T) {
	corpus(t, "release.txtar", schemas.Release, func(name string, data []byte) (string, error) {
		r, err := plan.ParseRelease(name, data, time.LoadLocation)
		if err != nil {
			return "", err
		}
		said := fmt.Sprintf("%s %s\nrefs %s\nas %q, notes %q, plan %q", r.Name, r.Version, strings.Join(r.Refs, " "), r.As, r.Notes, r.StoredPlan)
		if r.Plan != nil {
			said += fmt.Sprintf(", own plan with %d waves", len(r.Plan.Waves))
		}
		return said, nil
	})
}

// TestParseRelease_Sum: the sum is that of sha256sum, also where git has changed the line endings.
func TestParseRelease_Sum(t *testing.T) {
	const text = "apiVersion: fanout/v1\nkind: Release\nmetadata: {name: shop}\nspec: {version: v1, refs: [web]}\n"
	for _, saved := range []string{text, strings.ReplaceAll(text, "\n", "\r\n"), "\xEF\xBB\xBF" + text} {
		r, err := plan.ParseRelease("r", []byte(saved), time.LoadLocation)
		if err != nil || r.Sum != "918fa9318f3cdab427ab1ee6884cefcad5732d236c48e242e2673b3a052cda00" {
			t.Errorf("%q: %+v, %v", saved, r, err)
		}
	}
	other, err := plan.ParseRelease("r", []byte(text+"# more\n"), time.LoadLocation)
	if err != nil || other.Sum == "918fa9318f3cdab427ab1ee6884cefcad5732d236c48e242e2673b3a052cda00" {
		t.Errorf("another file has the same sum: %v", err)
	}
}

// TestParseRelease_InvisibleCause: the cause comes first, even if the parser blames an earlier line.
func TestParseRelease_InvisibleCause(t *testing.T) {
	for spec, want := range map[string]string{
		"\n  version: v1\n\trefs: [a/b:1]": "f:6: is indented by a tab",
		"\n\u00a0\u00a0version: v1":        "f:5: has a no-break space",
	} {
		_, err := plan.ParseRelease("f", fileOf("Release", spec), time.LoadLocation)
		if err == nil || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("got %v, want %s", err, want)
		}
	}
}

func FuzzParseRelease(f *testing.F) {
	addCorpus(f)
	f.Fuzz(func(t *testing.T, data []byte) {
		r, err := plan.ParseRelease("f", data, time.LoadLocation)
		if (r == nil) == (err == nil) {
			t.Fatal("either a release or an error")
		}
		if err == nil && (r.Name == "" || r.Version == "" || len(r.Refs) == 0 || r.Plan != nil && r.StoredPlan != "") {
			t.Fatalf("not whole: %+v", r)
		}
	})
}
