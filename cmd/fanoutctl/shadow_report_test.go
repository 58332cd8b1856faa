package main

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// TestShadowReport_OneNamespace: a rule copies two projects into one. The report agrees with the names that import-rules writes,
// and says where the rule mixes two repositories.
func TestShadowReport_OneNamespace(t *testing.T) {
	t.Parallel()
	for _, mixed := range []bool{false, true} {
		h, c, fabric, run := newShadowed(t, harbortest.Rule{Repositories: "{team,base}/**", Namespace: "mirror"})
		for _, name := range []string{"team/web", "base/os", "base/web"}[:map[bool]int{false: 2, true: 3}[mixed]] {
			h.PutManifest(name, "1", "application/vnd.oci.image.manifest.v1+json", []byte("{}"))
			fabric.images = append(fabric.images, name+":1")
		}
		const names = "Set registry.names there"
		if r := run("shadow", "report"); !strings.Contains(r.out, names) {
			t.Errorf("without names: %+v", r)
		}
		dir := t.TempDir()
		if r := asAdministrator(t, "harbor", "import-rules", "--dir", dir, "--url", c.URL()); r.code != 0 {
			t.Fatalf("%+v", r)
		}
		text, err := os.ReadFile(filepath.Join(dir, "to-to-gd.yaml"))
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range regexp.MustCompile(`match: "(.+)", as: "(.+)"`).FindAllStringSubmatch(string(text), -1) {
			fabric.names = append(fabric.names, &treev1.RegistryName{Match: m[1], As: m[2]})
		}
		if r := run("shadow", "report"); strings.Contains(r.out, names) || strings.Contains(r.out, "the rule mixes base/web and team/web in mirror/web") != mixed {
			t.Errorf("with the names %v: %+v", fabric.names, r)
		}
	}
}

// TestShadowReport_Holds: a rule copies the tags by which fanout keeps content, unless its filter leaves them out.
func TestShadowReport_Holds(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		rule    harbortest.Rule
		watches bool // the site at the registry that sends is in shadow mode
		want    bool
	}{
		{harbortest.Rule{}, false, true},
		{harbortest.Rule{}, true, false},
		{harbortest.Rule{Disabled: true}, false, false},
		{harbortest.Rule{Tags: "v*"}, false, false},
		{harbortest.Rule{Tags: registry.HoldPrefix + "*", ExceptTags: true}, false, false},
	} {
		_, c, fabric, run := newShadowed(t, tt.rule)
		fabric.province = &adminv1.TreeMember{Site: "south-a", State: "synced", Registry: c.URL()}
		if tt.watches {
			fabric.province.Shadow = &treev1.Shadow{}
		}
		r := run("shadow", "report")
		if r.code != 0 || strings.Contains(r.out, "also copies the tags fanout-hold.*") != tt.want || strings.Contains(r.out, "does not send tags") {
			t.Errorf("%+v: %+v", tt, r)
		}
	}
}

// TestShadowReport_Live: a site that is not in shadow mode delivers beside an enabled rule.
func TestShadowReport_Live(t *testing.T) {
	t.Parallel()
	_, c, fabric, run := newShadowed(t, harbortest.Rule{})
	fabric.live = true
	const note = "these sites are not in shadow mode: gd-a"
	if r := run("shadow", "report"); r.code != 0 || !strings.Contains(r.out, note) {
		t.Errorf("%+v", r)
	}
	if err := c.SetEnabled(t.Context(), 1, false); err != nil {
		t.Fatal(err)
	}
	if r := run("shadow", "report"); r.code != 0 || strings.Contains(r.out, note) {
		t.Errorf("the rule is disabled: %+v", r)
	}
}

// TestShadowReport: a failed run only waits for a person while something is missing.
func TestShadowReport(t *testing.T) {
	t.Parallel()
	h, _, fabric, run := newShadowed(t, harbortest.Rule{})
	fabric.pending = []string{"app/web:2", "base/os:1"}
	h.FailReplication(1, "long ago", 48*time.Hour)
	h.FailReplication(1, "connection reset", 2*time.Hour)
	h.SucceedReplication(1, "manual", 90*time.Minute)
	h.FailReplication(1, "connection refused", time.Hour)
	h.SucceedReplication(1, "event_based", time.Minute) // of another push
	r := run("shadow", "report")
	for _, want := range []string{"to-gd (enabled): app/** to gd-a", "app/web:2", "would deliver", "1 of 1", "connection refused", "1 run failed, and what was missing has arrived since"} {
		if !strings.Contains(r.out, want) {
			t.Errorf("it lacks %q", want)
		}
	}
	if r.code != exitNotEqual || strings.Contains(r.out, "base/os") || strings.Contains(r.out, "long ago") || strings.Contains(r.out, "reset") {
		t.Errorf("%+v", r)
	}
	if r := run("shadow", "report", "-o", "json"); !strings.Contains(r.out, `"enabled": true`) || !strings.Contains(r.out, `"notes": []`) {
		t.Errorf("%+v", r)
	}
	fabric.shown = map[string]string{"app/web:2": "sha256:older"}
	if r := run("shadow", "report"); r.code != exitNotEqual || !strings.Contains(r.out, "would deliver app/web:2") {
		t.Errorf("the site has an older image: %+v", r)
	}
	// The rule has delivered it, and the site has not noticed yet.
	fabric.shown = map[string]string{"app/web:2": digestA}
	if r := run("shadow", "report"); r.code != 0 || !strings.Contains(r.out, "2 runs failed, and") || strings.Contains(r.out, "refused") {
		t.Errorf("nothing is missing: %+v", r)
	}
}

// TestShadowReport_OutsideRules: the report has what fanout would create at headquarters, and where no rule sends.
func TestShadowReport_OutsideRules(t *testing.T) {
	t.Parallel()
	_, _, fabric, run := newShadowed(t, harbortest.Rule{})
	fabric.pending = []string{"base/os:1"}
	if r := run("shadow", "report"); r.code != 0 || !strings.Contains(r.out, "The sites lack 1 tag that no rule sends") {
		t.Errorf("%+v", r)
	}
	fabric.lost = []string{"app/oops:leak", "app/oops:more"}
	r := run("shadow", "report")
	if r.code != exitNotEqual || !strings.Contains(r.out, "At headquarters") || strings.Contains(r.out, "Not all") ||
		!strings.Contains(r.out, "would deliver app/oops:leak") || !strings.Contains(r.out, "would deliver app/oops:more") {
		t.Errorf("%+v", r)
	}
	if r := run("shadow", "report", "-o", "json"); !strings.Contains(r.out, "base/os:1") || !strings.Contains(r.out, `"headquarters": [`) {
		t.Errorf("%+v", r)
	}
}
