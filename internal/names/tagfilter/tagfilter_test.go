package tagfilter

import (
	"slices"
	"strings"
	"testing"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

func selected(f *catalogv1.TagFilter, repository, tags string) string {
	selects := For(f, repository)
	return strings.Join(slices.DeleteFunc(strings.Fields(tags), func(tag string) bool {
		return selects != nil && !selects(tag)
	}), " ")
}

func TestEntries(t *testing.T) {
	const tags = "1.9 1.9-alpine 2 2.4 v2.4.1 2.4.1-rc1 2.4-alpine 2.04 3.0.0-rc1 3.0.0 latest 2f9ac1 2.4.1.7"
	for _, c := range []struct{ include, exclude, want string }{
		{">=2.0 <3", "", "2 2.4 v2.4.1 2.04 2.4.1.7"},
		{"^v2", "", "2 2.4 v2.4.1 2.04 2.4.1.7"},
		{"~2.4", "", "2.4 v2.4.1 2.04 2.4.1.7"},
		{"<2 || >=3", "", "1.9 3.0.0"},
		{">=2.0 <3 *-alpine", "", "2.4-alpine"},
		{">=2.0, <3 *", "*-rc*", "2 2.4 v2.4.1 2.4-alpine 2.04 2.4.1.7"},
		{"{latest,v*}", "", "v2.4.1 latest"},
		{"", "<3", "3.0.0-rc1 3.0.0 latest 2f9ac1"},
		{"[12].[49]*", "<2 *-alpine", "1.9 2.4 2.4.1-rc1 2.4-alpine 2.4.1.7"},
	} {
		list := func(entry string) []string {
			if entry == "" {
				return nil
			}
			if err := Check(entry); err != nil {
				t.Error(err)
			}
			return []string{entry}
		}
		if got := selected(&catalogv1.TagFilter{Include: list(c.include), Exclude: list(c.exclude)}, "a/b", tags); got != c.want {
			t.Errorf("%q except %q selects %q, want %q", c.include, c.exclude, got, c.want)
		}
	}
}

// TestLongVersions: further numbers count, and an exclusion takes whatever it may mean.
func TestLongVersions(t *testing.T) {
	const tags = "1.9.0.12 1.9.0.12-win 1.9.0.RELEASE 1.9rc1 2.1.0.0 2.1.0.345 2.1.1.2.3 1abc234"
	for _, c := range []struct{ entry, included, left string }{
		{"<2.0", "1.9.0.12", "2.1.0.0 2.1.0.345 2.1.1.2.3 1abc234"},
		{">2.1.0", "2.1.0.345 2.1.1.2.3", "1.9.0.12 1.9.0.12-win 1.9.0.RELEASE 1.9rc1 2.1.0.0 1abc234"},
		{">=2.1.1", "2.1.1.2.3", "1.9.0.12 1.9.0.12-win 1.9.0.RELEASE 1.9rc1 2.1.0.0 2.1.0.345 1abc234"},
		{"<=2.1.0", "1.9.0.12 2.1.0.0", "2.1.1.2.3 1abc234"},
		{">2.1", "", tags},
		{"~2.1", "2.1.0.0 2.1.0.345 2.1.1.2.3", "1.9.0.12 1.9.0.12-win 1.9.0.RELEASE 1.9rc1 1abc234"},
	} {
		if got := selected(&catalogv1.TagFilter{Include: []string{c.entry}}, "a/b", tags); got != c.included {
			t.Errorf("%q includes %q, want %q", c.entry, got, c.included)
		}
		if got := selected(&catalogv1.TagFilter{Exclude: []string{c.entry}}, "a/b", tags); got != c.left {
			t.Errorf("the exclusion %q leaves %q, want %q", c.entry, got, c.left)
		}
	}
}

func TestRules(t *testing.T) {
	f := &catalogv1.TagFilter{Include: []string{"v*"}, Exclude: []string{"*-debug"}, Rules: []*catalogv1.TagRule{
		{Repositories: []string{"base/**"}, Include: []string{"1*"}, Exclude: []string{"*-rc"}},
		{Repositories: []string{"base/os", "tools/*"}, Include: []string{"*-rc", "*-debug"}},
	}}
	for repository, want := range map[string]string{"app/web": "v1", "base/go": "1", "base/os": "1 1-rc", "tools/x": "1-rc"} {
		if got := selected(f, repository, "v1 v1-debug 1 1-rc 1-debug"); got != want {
			t.Errorf("%s: %q, want %q", repository, got, want)
		}
	}
	if For(nil, "a/b") != nil || For(&catalogv1.TagFilter{Rules: f.Rules}, "app/web") != nil {
		t.Error("a repository without a rule is limited")
	}
}

func TestCheckNamesTheFix(t *testing.T) {
	for entry, want := range map[string]string{
		"": "empty entry", `^v\d+$`: "Regular expressions", ".*-rc": "begins with a letter", "!dev": "list it in exclude",
		"app/web:1": "only the tag", "v1, v2": "one pattern in each entry", "2.0 <3": "begin a range with an operator",
		"2.x": "write 2.* for its versions, or 2.[x]", "*.sig": "follow their images", "v[": "malformed",
		">=3 <2": "no version is in", "^1 ^2": "no version is in", ">=1 || <0": "no version is in",
		">=2.0-alpine": "pattern after the range", ">=2 *+x": "no tag can match", "≥2": "no tag can match",
		"v[0-9]+": "regular expression", "<2.1.0.100": "at most three numbers",
	} {
		if err := Check(entry); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %q in it", entry, err, want)
		}
	}
	if CheckTogether([]string{">=2.0", "<3"}) == nil {
		t.Error("the bounds of one range are accepted as two entries")
	}
	for _, list := range [][]string{nil, {"<2", ">=3"}, {">=0", "^2"}, {"latest", "^2"}} {
		if err := CheckTogether(list); err != nil {
			t.Error(err)
		}
	}
}
