package agent

import (
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/fanout-io/fanout/pkg/registry/harbortest"
)

// TestProjects: a project that a Harbor lacks is created as at headquarters, also if a group between them has another
// registry, or as registry.projects says.
func TestProjects(t *testing.T) { inWorld(t, testProjects) }

func testProjects(t *testing.T) {
	hq, top, _ := serveHarbor(t)
	gd, same, _ := serveHarbor(t)
	hn, other, _ := serveHarbor(t)
	renames, renamed, _ := serveHarbor(t)
	hq.Turn(func(k *harbortest.Knobs) { k.Open = true }) // for the push
	other.config = strings.TrimSuffix(other.config, "}") + ", projects: {visibility: private, quota: 1GiB, metadata: none}}"
	renamed.config = strings.TrimSuffix(renamed.config, "}") + `, names: [{match: "**", as: "mirror/**"}]}`
	asThere := harbortest.Project{Quota: 5 << 30, Metadata: map[string]string{"public": "true", "auto_scan": "true"}}
	hq.SetProject("team", asThere)
	hq.SetProject("safe", harbortest.Project{Metadata: map[string]string{"prevent_vul": "true", "auto_scan": "true"}})
	tree := runTreeWith(t, map[string]*gate{"hq": top, "hq/gd/sz": same, "hq/hn": other, "hq/hb": renamed},
		map[string]string{"hq": "sweep: {interval: 200ms}\n"}, "hq", "hq/gd", "hq/gd/sz", "hq/hn", "hq/hb")
	digest := tree["hq"].push("team/app:1")
	tree["hq"].push("safe/app:1")
	eventually(t, "a project that requires scans does not scan again when a tag moves", func() error {
		if got, _ := gd.Project("safe"); got.Metadata["prevent_vul"] != "true" || got.Metadata["auto_scan"] != "" {
			return fmt.Errorf("it is %+v", got)
		}
		return nil
	})
	private := map[string]string{"public": "false"}
	for _, site := range []struct {
		group, project string
		harbor         *harbortest.Harbor
		want           harbortest.Project
	}{
		{"hq/gd/sz", "team", gd, asThere},
		{"hq/hn", "team", hn, harbortest.Project{Quota: 1 << 30, Metadata: private}},
		{"hq/hb", "mirror", renames, harbortest.Project{Metadata: private}}, // it may get images of private projects, too
		{"hq/hn", "fanout", hn, harbortest.Project{Metadata: private}},
	} {
		eventually(t, site.group+" has the image", func() error {
			repo := map[bool]string{true: "mirror/team/app", false: "team/app"}[site.project == "mirror"]
			if got := site.harbor.Tag(repo, "1"); got != digest {
				return fmt.Errorf("it has %q", got)
			}
			return nil
		})
		if got, _ := site.harbor.Project(site.project); !cmp.Equal(got, site.want) {
			t.Errorf("%s has %s as %+v", site.group, site.project, got)
		}
	}
}
