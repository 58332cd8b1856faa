package rules_test

import (
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/fanout-io/fanout/internal/names/tagfilter"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/harbor"
	"github.com/fanout-io/fanout/pkg/harbor/rules"
)

// TestConvert_Tags: a city shows the tags that it got through the rules of headquarters and of its province.
func TestConvert_Tags(t *testing.T) {
	policies := func(to string, filters []string) (out []harbor.Policy) {
		for _, f := range filters {
			repositories, tags, _ := strings.Cut(f, ":")
			tag := harbor.Filter{Type: harbor.FilterTag, Value: strings.TrimPrefix(tags, "-")}
			if strings.HasPrefix(tags, "-") {
				tag.Decoration = "excludes"
			}
			out = append(out, harbor.Policy{Name: to, Enabled: true, Override: true,
				Destination: harbor.Registry{ID: 1, Name: to, Type: "harbor", URL: "https://" + to + ".example.com"},
				Filters:     []harbor.Filter{{Type: harbor.FilterName, Value: repositories}, tag}})
		}
		return out
	}
	for _, c := range []struct{ province, city, want, note string }{
		{"**", "app/**:v*", "v1 v2-rc", ""},
		{"**", "app/**:v? app/web:latest", "v1 latest", ""},
		{"**", "app/web:v? **", "v1 v2-rc latest 2.x", ""},
		{"app/**:v* base/**", "**:-*-rc", "v1", ""},
		{"**", "**:{2.x,sha256-*}", "2.x", ""},
		{"**", "**:-*.sig", "v1 v2-rc latest 2.x", "does not send tags that match *.sig"},
		{"**:v*", "**:*t", "latest", "only passes on the tags that gd brings"},
	} {
		files, err := rules.Convert([]rules.Harbor{
			{URL: "https://hq.example.com", Policies: policies("gd", strings.Fields(c.province))},
			{URL: "https://gd.example.com", Policies: policies("sz", strings.Fields(c.city))}})
		if err != nil {
			t.Fatal(err)
		}
		var file struct{ Subscribe config.Subscribe }
		if err := yaml.Unmarshal(files[2].Text, &file); err != nil {
			t.Fatal(err)
		}
		selects := tagfilter.For(file.Subscribe.Tags.Filter(), "app/web")
		got := slices.DeleteFunc([]string{"v1", "v2-rc", "latest", "2.x"}, func(tag string) bool { return selects != nil && !selects(tag) })
		notes := strings.Join(files[2].Notes, "\n")
		if strings.Join(got, " ") != c.want || !strings.Contains(notes, c.note) || c.note == "" && strings.Contains(notes, "tags") {
			t.Errorf("%s, then %s: got %q, want %s and the note %q in\n%s", c.province, c.city, got, c.want, c.note, files[2].Text)
		}
	}
}
