package rules_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/fanout-io/fanout/internal/names/rename"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/harbor"
	"github.com/fanout-io/fanout/pkg/harbor/rules"
)

// TestSelect_Patterns: a rule's patterns are translated from the names of the registry that sends.
func TestSelect_Patterns(t *testing.T) {
	t.Parallel()
	known := []string{"base/os", "hq/tool", "prod/api", "prod/ops/lab", "prod/team/db", "prod/web", "test/web"}
	moved := []rename.Rule{{Match: "prod/**", As: "hq/**"}}
	flat := []rename.Rule{{Match: "prod/team/db", As: "city/db"}, {Match: "prod/**", As: "city/*"}}
	for _, tt := range []struct {
		names                           []rename.Rule
		filter, patterns, beyond, alone string
	}{
		{nil, "", "**", "", ""},
		{nil, "{prod,test}/**", "prod/** test/**", "", ""},
		{moved, "", "**", "", ""},
		{moved, "hq/team/**", "prod/team/**", "", ""},
		{moved, "hq/{web,api}", "prod/web prod/api", "", ""},
		{moved, "h?/**", "prod/** h?/**", "", ""},
		{moved, "test/*", "test/*", "", ""},
		{flat, "city/**", "prod/**", "", ""},
		{flat, "city/db", "prod/team/db prod/db", "", ""},
		{flat, "city/*b", "prod/team/db prod/*b prod/ops/lab", "", "prod/ops/lab"},
		{append(moved[:1:1], rename.Rule{Match: "test/web", As: "other/web"}), "**/web", "test/web **/web", "", ""},
		{[]rename.Rule{{Match: "prod/web", As: "old/web"}, moved[0]}, "hq/**", "prod/** hq/**", "prod/web", ""},
	} {
		p := &harbor.Policy{Filters: []harbor.Filter{{Type: harbor.FilterName, Value: tt.filter}}}
		patterns, beyond, alone := rules.Select(p, tt.names).Patterns(known)
		got := []string{strings.Join(patterns, " "), strings.Join(beyond, " "), strings.Join(alone, " ")}
		if diff := cmp.Diff([]string{tt.patterns, tt.beyond, tt.alone}, got); diff != "" {
			t.Errorf("%s with %v (-want +got):\n%s", tt.filter, tt.names, diff)
		}
	}
}

// TestSelect_Images: tags and labels select as in Harbor.
func TestSelect_Images(t *testing.T) {
	t.Parallel()
	images := map[string][]string{"v1": {"released", "signed"}, "v2": {"released"}, "v3-rc1": nil}
	tag := func(pattern, decoration string) harbor.Filter {
		return harbor.Filter{Type: harbor.FilterTag, Value: pattern, Decoration: decoration}
	}
	label := func(decoration string, names ...any) harbor.Filter {
		return harbor.Filter{Type: harbor.FilterLabel, Value: names, Decoration: decoration}
	}
	for _, tt := range []struct {
		filters []harbor.Filter
		want    string
		notes   int
	}{
		{nil, "v1 v2 v3-rc1", 0},
		{[]harbor.Filter{tag("**", ""), tag("", "excludes"), label("")}, "v1 v2 v3-rc1", 0},
		{[]harbor.Filter{tag(registry.HoldPrefix+"*", "excludes")}, "v1 v2 v3-rc1", 0},
		{[]harbor.Filter{tag("v{1,2}", "matches")}, "v1 v2", 1},
		{[]harbor.Filter{tag("*-rc*", "excludes"), label("matches", "released", "signed")}, "v1", 2},
		{[]harbor.Filter{label("excludes", "released", "signed")}, "v2 v3-rc1", 1},
	} {
		p := &harbor.Policy{Filters: tt.filters}
		s := rules.Select(p, nil)
		var got []string
		for name, labels := range images {
			if s.Tag(name) && s.Labels(labels) {
				got = append(got, name)
			}
		}
		slices.Sort(got)
		if notes := rules.Narrower(p); strings.Join(got, " ") != tt.want || len(notes) != tt.notes {
			t.Errorf("%v: %q, want %s; notes %q", tt.filters, got, tt.want, notes)
		}
	}
}

// TestSelect_Names: a rule can give a repository another name at each end.
func TestSelect_Names(t *testing.T) {
	t.Parallel()
	one := 1
	p := &harbor.Policy{Namespace: "city", Replace: &one, Filters: []harbor.Filter{{Type: harbor.FilterName, Value: "hq/**"}}}
	s := rules.Select(p, []rename.Rule{{Match: "prod/**", As: "hq/**"}})
	to, ok := s.Destination("prod/team/db")
	if s.Source("prod/team/db") != "hq/team/db" || to != "city/team/db" || !ok || !s.Repository("prod/web") || s.Repository("test/web") || !s.Sends("hq/web") {
		t.Errorf("%s, %v", to, ok)
	}
	if _, ok := s.Destination("alone"); ok {
		t.Error("a name without a namespace is replicated")
	}
}
