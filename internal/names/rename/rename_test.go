package rename_test

import (
	"strings"
	"testing"

	"github.com/bmatcuk/doublestar/v4"

	"github.com/fanout-io/fanout/internal/names/rename"
)

func TestName(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct{ match, as, repository, want string }{
		{"library/**", "mirror/**", "library/app", "mirror/app"},
		{"library/**", "mirror/**", "library/team/app", "mirror/team/app"},
		{"library/**", "mirror/**", "library", "mirror"},
		{"library/**", "mirror/**", "librarya/app", "librarya/app"},
		{"**", "mirror/**", "app", "mirror/app"},
		{"*", "library/*", "web", "library/web"},
		{"*", "library/*", "team/web", "team/web"},
		{"*", "library/**", "web", "library/web"},
		{"**/web", "**/site/web", "a/b/web", "a/b/site/web"},
		{"*/dev-*", "dev/*/*", "team/dev-app", "dev/team/app"},
		{"**", "mirror/*", "team/group/app", "mirror/team-group-app"},
		{"team/**", "mirror/*", "team", "mirror"},
		{"**", "*", "a/b", "a-b"},
		{"team/app", "x", "team/app", "x"},
		{"team/**", "**", "team", ""},
	} {
		m, problems := rename.New([]rename.Rule{{Match: tt.match, As: tt.as}})
		if got := m.Name(tt.repository); got != tt.want || len(problems) > 0 {
			t.Errorf("%s as %s: %s is %q, want %q; problems %v", tt.match, tt.as, tt.repository, got, tt.want,
				problems)
		}
	}
	m, problems := rename.New([]rename.Rule{{"library/web", "special/web"}, {"library/**", "mirror/**"}})
	if got := m.Name("library/web") + " " + m.Name("library/x"); got != "special/web mirror/x" ||
		len(problems) > 0 {
		t.Errorf("the first rule that matches does not count: %s, %v", got, problems)
	}
	if got := (*rename.Map)(nil).Name("a"); got != "a" {
		t.Errorf("without rules a is %q", got)
	}
}

func TestProblems(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name  string
		rules []rename.Rule
		rule  int
		want  string // empty: no problem
	}{
		{"no as", []rename.Rule{{"a", ""}}, 0, "has no match or no as"},
		{"two **", []rename.Rule{{"**/a/**", "**/b/**"}}, 0, "more than one **"},
		{"** within a part", []rename.Rule{{"a**", "b*"}}, 0, "more than one *"},
		{"a wildcard is lost", []rename.Rule{{"*/**", "x/**"}}, 0, "as many wildcards"},
		{"one name for two rules", []rename.Rule{{"a/**", "m/**"}, {"b/**", "m/**"}}, 1,
			`"a/x" and "b/x" would both be "m/x"`},
		{"one name for two repositories", []rename.Rule{{"a/web", "web"}, {"b/web", "web"}}, 1,
			`"a/web" and "b/web" would both be "web"`},
		{"names within those of a wider rule", []rename.Rule{
			{"fanout/**", "mirror/fanout/**"}, {"library/**", "mirror/**"}}, 0, ""},
		{"never applies", []rename.Rule{{"**", "m/**"}, {"a/**", "b/**"}}, 1,
			`never applies, because rule "**" above`},
		{"an exception", []rename.Rule{{"tools/**", "mirror/tools/**"}, {"**", "mirror/**"}}, 0, ""},
		{"one part, then all", []rename.Rule{{"*", "library/*"}, {"**", "mirror/**"}}, 0, ""},
		{"a swap", []rename.Rule{{"a/**", "b/**"}, {"b/**", "a/**"}}, 0, ""},
	} {
		m, problems := rename.New(tt.rules)
		if len(problems) == 0 {
			problems = m.Contradictions()
		}
		switch {
		case tt.want == "" && len(problems) > 0:
			t.Errorf("%s: got %v", tt.name, problems)
		case tt.want != "" && (len(problems) != 1 || problems[0].Rule != tt.rule ||
			!strings.Contains(problems[0].Text, tt.want)):
			t.Errorf("%s: got %v, want %q of rule %d alone", tt.name, problems, tt.want, tt.rule)
		}
	}
}

// FuzzName: a rule matches the same repositories as a subscription with that pattern.
func FuzzName(f *testing.F) {
	f.Add("library/**", "library/app")
	f.Add("library/**", "library")
	f.Add("**/a*b/c", "x/y/ab/c")
	f.Add("a/**/b", "a/b")
	f.Fuzz(func(t *testing.T, match, repository string) {
		for _, s := range []string{match, repository} {
			if s == "" || strings.Trim(s, "abcdefghijklmnopqrstuvwxyz0123456789._-/*") != "" ||
				strings.Contains("/"+s+"/", "//") || strings.Contains(repository, "*") {
				t.Skip()
			}
		}
		m, problems := rename.New([]rename.Rule{{Match: match, As: "=/" + match}})
		if len(problems) > 0 {
			t.Skip()
		}
		if got, want := m.Name(repository) != repository,
			doublestar.MatchUnvalidated(match, repository); got != want {
			t.Errorf("%q matches %q: %t, in a subscription %t", match, repository, got, want)
		}
	})
}
