package plan_test

import (
	"encoding/json"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/docs/schemas"
	"github.com/fanout-io/fanout/pkg/plan"
)

const reference, groupSchema = "reference/files.md", "schemas/group.schema.json"

// page returns a file below docs.
func page(t *testing.T, name string) string {
	t.Helper()
	b, err := os.ReadFile(filepath.Join("..", "..", "docs", name))
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

// TestPage_Files: the examples in the documentation are valid and cause no warnings.
func TestPage_Files(t *testing.T) {
	plans, policies, releases := 0, 0, 0
	pages := page(t, "release/rollouts.md") + page(t, "release/deploy.md") + page(t, "release/gitops.md") + page(t, reference)
	for _, m := range regexp.MustCompile("(?ms)^```yaml\n(.*?)^```$").FindAllStringSubmatch(pages, -1) {
		if !strings.Contains(m[1], "apiVersion: fanout/") {
			continue // an excerpt of an agent's configuration, or a file for Kubernetes
		}
		if strings.Contains(m[1], "kind: Policy") {
			_, warnings, err := plan.ParsePolicies("release/rollouts.md", []byte(m[1]))
			if err != nil || len(warnings) > 0 {
				t.Errorf("%s\n%v, warnings %q", m[1], err, texts(warnings))
			}
			policies++
			continue
		}
		if strings.Contains(m[1], "kind: Release") {
			if _, err := plan.ParseRelease("release/rollouts.md", []byte(m[1]), time.LoadLocation); err != nil {
				t.Errorf("%s\n%v", m[1], err)
			}
			releases++
			continue
		}
		p, err := plan.Parse("release/rollouts.md", []byte(m[1]), time.LoadLocation)
		if err != nil {
			t.Errorf("%s\n%v", m[1], err)
			continue
		}
		plans++
		groups := slices.DeleteFunc(fabric(), func(g plan.Group) bool { return g.Path == "hq/guangdong/zhuhai" }) // which has no label
		resolved, warnings, err := plan.Resolve(p, groups)
		if err != nil || len(warnings) > 0 || !resolved.GetAllGroups() {
			t.Errorf("%s\n%v, warnings %q", m[1], err, texts(warnings))
		}
	}
	if plans == 0 || policies == 0 || releases == 0 {
		t.Errorf("%d plans, %d files of policies, %d releases", plans, policies, releases)
	}
}

// TestPage_Keys: the reference has the full path of every key of each kind, and no other key.
func TestPage_Keys(t *testing.T) {
	gate := regexp.MustCompile(`\.(check|prometheus|http)\.`)
	for kind, schema := range map[string]string{
		"Group": page(t, groupSchema), "Budget": schemas.Budget, "Policy": schemas.Policy, "Plan": schemas.Plan,
		"Release": schemas.Release, "Access": schemas.Access,
	} {
		var doc map[string]any
		if err := json.Unmarshal([]byte(schema), &doc); err != nil {
			t.Fatal(err)
		}
		_, text, _ := strings.Cut(page(t, reference), "\n## "+kind+"\n")
		text, _, _ = strings.Cut(text, "\n## ")
		listed := map[string]bool{}
		for _, cell := range regexp.MustCompile("(?m)^\\| `spec[^|]*").FindAllString(text, -1) {
			for key := range strings.SplitSeq(cell, ",") {
				listed[strings.Trim(key, "|` ")] = true
			}
		}
		known := map[string]bool{}
		schemaKeys(doc, doc, "", func(key string, leaf bool) {
			key = gate.ReplaceAllString(strings.Replace(key, ".before[]", ".after[]", 1), ".KIND.")
			if known[key] = true; leaf && strings.HasPrefix(key, "spec.") && !listed[key] {
				t.Errorf("%s: %s is not explained", kind, key)
			}
		})
		if len(listed) < 5 {
			t.Errorf("%s: %d keys only", kind, len(listed))
		}
		for _, key := range slices.Sorted(maps.Keys(listed)) {
			if !known[key] {
				t.Errorf("%s: the schema does not have %s", kind, key)
			}
		}
	}
}

// TestPage_Defaults: the documentation and the schema have the right defaults.
func TestPage_Defaults(t *testing.T) {
	w := plan.Default().Waves[0]
	for key, value := range map[string]string{
		"maxConcurrent": w.MaxConcurrent.String(), "maxFailures": w.MaxFailures.String(), "soak": "0", "onFailure": w.OnFailure, "onOffline": w.OnOffline, "timezone": plan.DefaultTimezone,
		"deadline": strings.TrimSuffix(plan.DefaultDeadline.String(), "0m0s"), "interval": plan.DefaultCheckInterval.String(), "timeout": strings.TrimSuffix(plan.DefaultCheckTimeout.String(), "0s"),
	} {
		if !regexp.MustCompile("(?m)^\\| `spec[^`]*\\." + key + "` \\|.*\\| `" + regexp.QuoteMeta(value) + "` \\|$").MatchString(page(t, reference)) {
			t.Errorf("the page does not say that the default of %s is %s", key, value)
		}
		var doc map[string]any
		if err := json.Unmarshal([]byte(schemas.Plan), &doc); err != nil {
			t.Fatal(err)
		}
		said := false
		descriptions(doc, key, func(text string) { said = said || strings.Contains(text, "Default: "+value+".") })
		if !said {
			t.Errorf("the schema does not say that the default of %s is %s", key, value)
		}
	}
	if w.Soak != 0 || w.Window != nil {
		t.Errorf("default wave: %+v", w)
	}
}

// schemaKeys calls f with the path of each key below a node of a schema, and reports whether there is one.
func schemaKeys(schema, node map[string]any, path string, f func(key string, leaf bool)) bool {
	if ref, ok := node["$ref"].(string); ok {
		defs, _ := schema["$defs"].(map[string]any)
		node, _ = defs[strings.TrimPrefix(ref, "#/$defs/")].(map[string]any)
	}
	if items, ok := node["items"].(map[string]any); ok {
		return schemaKeys(schema, items, path+"[]", f)
	}
	properties, _ := node["properties"].(map[string]any)
	for name, property := range properties {
		key := strings.TrimPrefix(path+"."+name, ".")
		below, _ := property.(map[string]any)
		f(key, !schemaKeys(schema, below, key, f))
	}
	return len(properties) > 0
}

// descriptions calls f with what is said about each property of that name.
func descriptions(node any, key string, f func(string)) {
	m, _ := node.(map[string]any)
	for name, below := range m {
		if property, ok := below.(map[string]any); ok && name == key {
			if text, ok := property["description"].(string); ok {
				f(text)
			}
		}
		descriptions(below, key, f)
	}
}
