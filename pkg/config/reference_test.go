package config_test

import (
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/fanout-io/fanout/internal/testing/surface"
	"github.com/fanout-io/fanout/pkg/config"
)

var code = regexp.MustCompile("`([^`]+)`")

// reference returns the default of each key in the tables of docs/reference/configuration.md.
func reference(t *testing.T) map[string]string {
	t.Helper()
	page, err := os.ReadFile(filepath.Join("..", "..", "docs", "reference/configuration.md"))
	if err != nil {
		t.Fatal(err)
	}
	defaults := map[string]string{}
	for line := range strings.Lines(string(page)) {
		cells := strings.Split(line, "|")
		if len(cells) != 5 {
			continue
		}
		for _, m := range code.FindAllStringSubmatch(cells[1], -1) {
			if _, twice := defaults[m[1]]; twice {
				t.Errorf("%s is there twice", m[1])
			}
			defaults[m[1]] = strings.Trim(strings.TrimSpace(cells[2]), "`")
		}
	}
	return defaults
}

// TestReference_Keys: the page lists the keys that a file may have, and no others.
func TestReference_Keys(t *testing.T) {
	t.Parallel()
	defaults, keys := reference(t), surface.YAML(reflect.TypeFor[config.Config]())
	for key, kind := range keys {
		if _, listed := defaults[key]; !listed && kind[0] != "object" && !strings.HasSuffix(key, "]") && !strings.HasSuffix(key, "}") && key != "notify" && key != "verifiers" && key != "rollouts.logins" && key != "subscribe.tags.rules" {
			t.Errorf("docs/reference/configuration.md lacks %s", key)
		}
	}
	for key := range defaults {
		if keys[key] == nil {
			t.Errorf("docs/reference/configuration.md has %s, which the parser does not know", key)
		}
	}
}

// TestReference_Defaults: a file that spells out a default means the same as one without the key.
func TestReference_Defaults(t *testing.T) {
	t.Parallel()
	base, err := config.Parse("f.yaml", []byte(embedded), none)
	if err != nil {
		t.Fatal(err)
	}
	for key, value := range reference(t) {
		path := strings.Split(key, ".")
		switch value {
		case "":
			if v := field(reflect.ValueOf(*base), path); v.IsValid() && !v.IsZero() {
				t.Errorf("docs/reference/configuration.md has no default for %s, which is %v", key, v)
			}
		case "required":
			_, hq := config.Parse("f.yaml", edited(t, embedded, path, nil), none)
			_, below := config.Parse("f.yaml", edited(t, province, path, nil), none)
			if !strings.Contains(fmt.Sprint(hq, below), key+": ") {
				t.Errorf("%s is not required: %v, %v", key, hq, below)
			}
		default:
			// The name of another key stands for its value.
			value = strings.NewReplacer("site", base.Site, "dataDir", base.DataDir, "raft.advertise", base.Raft.Advertise, "raft.listen", base.Raft.Listen, "fabric.listen", base.Fabric.Listen).Replace(value)
			var v any
			if err := yaml.Unmarshal([]byte(value), &v); err != nil {
				t.Fatalf("%s: %v", key, err)
			}
			if c, err := config.Parse("f.yaml", edited(t, embedded, path, v), none); err != nil || !reflect.DeepEqual(c, base) {
				t.Errorf("%s is not %s by default: %v", key, value, err)
			}
		}
	}
}

// field returns the value of a key; invalid: it is in a list.
func field(v reflect.Value, path []string) reflect.Value {
	for _, name := range path {
		if v.Kind() != reflect.Struct {
			return reflect.Value{}
		}
		t, found := v.Type(), reflect.Value{}
		for i := range t.NumField() {
			if t.Field(i).Tag.Get("yaml") == name {
				found = v.Field(i)
			}
		}
		v = found
	}
	return v
}

// edited returns a file with another value for a key; nil: without the key.
func edited(t *testing.T, text string, path []string, value any) []byte {
	t.Helper()
	file := map[string]any{}
	if err := yaml.Unmarshal([]byte(text), &file); err != nil {
		t.Fatal(err)
	}
	parent, last := file, path[len(path)-1]
	for _, name := range path[:len(path)-1] {
		below, ok := parent[name].(map[string]any)
		if !ok {
			below = map[string]any{}
			parent[name] = below
		}
		parent = below
	}
	parent[last] = value
	if value == nil {
		delete(parent, last)
	}
	out, err := yaml.Marshal(file)
	if err != nil {
		t.Fatal(err)
	}
	return out
}
