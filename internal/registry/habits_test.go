package registry_test

import (
	"maps"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/internal/registry"
	pkgregistry "github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// TestSuite_Habits_Long runs the test suite with registries that each have a habit of another product. Habits of
// no known product are only tested in long runs.
func TestSuite_Habits_Long(t *testing.T) {
	for _, habits := range []map[string]registrytest.Habit{
		registrytest.UploadHabits, registrytest.ManifestHabits, registrytest.TagHabits} {
		for _, name := range slices.Sorted(maps.Keys(habits)) {
			t.Run(name, func(t *testing.T) {
				t.Parallel()
				if testing.Short() && shownBy[name] == "any" {
					t.Skip("skipped: a variant")
				}
				d := registrytest.NewDouble(t, embedded(t, pkgregistry.EmbeddedConfig{}).URL(), habits[name])
				registrytest.Suite(t, func(t *testing.T) *registry.Client {
					return client(t, registry.Config{URL: d.URL, ChunkBytes: 3 << 20})
				}, registrytest.Traits{})
			})
		}
	}
}

// shownBy lists the rows of docs/install/registries.md whose registries have a habit. "any" means a habit of no known
// product.
var shownBy = map[string]string{
	"NoParts405": "Google Artifact Registry", "NoParts400": "any", "NoParts404": "any", "NoParts416": "any",
	"NoParts501": "any", "PartsNotJoined": "any",
	"EmptyClose": "Artifactory, Nexus, Pulp", "RangeMissing": "any", "RangeStale": "Amazon ECR",
	"RangeOfPart": "zot", "RangeExclusive": "Quay", "RangeFromOne": "any",
	"PartWithoutLocation": "any", "PartAnswered201": "any", "PartAnswered200": "any", "CloseAnswered202": "any",
	"AnswersAsPages": "Quay",
	"BodyLimit":      "one behind a proxy", "BodyLimit64": "one behind a proxy",
	"BodyCut":            "one behind a proxy",
	"PartLimit":          "GitHub (GHCR)",
	"ManifestRefused404": "Gitea", "ManifestRefused400": "Quay", "FirstMissingBlob": "zot",
	"BlobMissedOnce": "distribution 2.8 (`registry:2`)",
	"TagDelete400":   "distribution 2.8 (`registry:2`)", "TagDelete405": "any",
}

// TestHabits_Documented: each habit has its row in the docs, and so has each product that is also tested as a
// process.
func TestHabits_Documented(t *testing.T) {
	page, err := os.ReadFile("../../docs/install/registries.md")
	if err != nil {
		t.Fatal(err)
	}
	rows := map[string]string{}
	for line := range strings.Lines(string(page)) {
		if cells := strings.Split(line, "|"); len(cells) == 5 {
			rows[strings.TrimSpace(cells[1])] = strings.TrimSpace(cells[3])
		}
	}
	for _, habits := range []map[string]registrytest.Habit{
		registrytest.UploadHabits, registrytest.ManifestHabits, registrytest.TagHabits} {
		for name := range habits {
			if row, known := shownBy[name]; !known || row != "any" && rows[row] == "" {
				t.Errorf("habit %s: docs/install/registries.md has no row %q", name, row)
			}
		}
	}
	for name, p := range products {
		if tested := rows[p.row]; tested == "" || tested == "simulation" {
			t.Errorf("%s: row %q says that it was tested with %q", name, p.row, tested)
		}
	}
}
