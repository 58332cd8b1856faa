package pattern_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/bmatcuk/doublestar/v4"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/names/pattern"
	"github.com/fanout-io/fanout/pkg/catalog"
)

var mistakes = []struct{ typed, named, meant string }{
	{"prod/**，pay/**", "'，' (U+FF0C)", "prod/** pay/**"},
	{"prod/**、pay/**", "'、' (U+3001)", "prod/** pay/**"},
	{"prod/**, pay/**", "',' (U+002C)", "prod/** pay/**"},
	{"[prod/**, pay/**]", "'*'", "prod/** pay/**"},
	{"{prod，pay}/**", "'，'", "{prod,pay}/**"},
	{"{prod, pay}/**", `" pay/**" in "{prod, pay}/**": it has a space`, "prod/** pay/**"},
	{"“prod/**”", "quotation mark '“'", "prod/**"},
	{"prod/** ", "a space", "prod/**"},
	{"prod / **", "a space", "prod/**"},
	{"prod\u200b/**", "invisible character U+200B", "prod/**"},
	{"prod/＊＊", "'＊'", "prod/**"},
	{"Prod/**", "capital letter 'P'", "prod/**"},
	{"pr\u043ed/**", "U+043E", "pr*d/**"},
	{"/prod/**", "begins with '/'", "prod/**"},
	{"./prod/**", "'.' at the start", "prod/**"},
	{"prod/", "ends with '/'", "prod/**"},
	{"prod//web", "twice in a row", "prod/web"},
	{"prod/.*", "'.' at the start", "prod/**"},
	{`prod\web`, `'\'`, "prod/web"},
	{"prod/web:*", "':'", "prod/web"},
	{"prod/web@sha256:*", "'@'", "prod/web"},
	{"registry.example.com:5000/prod/**", "':'", "prod/**"},
	{"https://registry.example.com/prod/**", "':'", "prod/**"},
	{"!prod/**", "negated", "prod/**"},
	{"prod/a..b", "'.' after '.'", "prod/*"},
	{"prod/a___b", "'_'", "prod/*"},
	{"prod/[A-Z]*", "brackets", "prod/[a-z]*"},
	{"生产/**", "'生'", "*/**"},
	{"，", "'，'", "**"},
}

func TestCheck_NamesTheCharacter(t *testing.T) {
	for _, tt := range mistakes {
		if err := pattern.Repositories.Check(tt.typed); err == nil || !strings.Contains(err.Error(), tt.named) {
			t.Errorf("%q: %v; want %s", tt.typed, err, tt.named)
		}
		if got := strings.Join(pattern.Repositories.GuessIntended(tt.typed), " "); got != tt.meant {
			t.Errorf("%q means %s; want %s", tt.typed, got, tt.meant)
		}
	}
	for _, good := range []string{"**", "*", "a", "prod/**", "**/web", "a/**/b", "a-*", "*.b", "a__b/c--d", "a?b", "lib**",
		"{a,b}/**", "app{,-dev}/*", "v[0-9]", "[A-Za-z]*", "[!a]*", `a\.b`, "docker.io/library/*"} {
		if err := pattern.Repositories.Check(good); err != nil {
			t.Errorf("%q: %v", good, err)
		}
	}
}

func TestCheck_Groups(t *testing.T) {
	groups := pattern.Groups("hq")
	for typed, meant := range map[string]string{
		"hq": "", "**": "", "*/gd": "", "h?/**": "", "hq/a..b": "", "{hq,hq/*}": "",
		"HQ/gd/**": "hq/gd/**", "gd/**": "**/gd/**", "/hq/gd": "hq/gd", "hq/gd/": "hq/gd/**",
	} {
		if err := groups.Check(typed); (err == nil) != (meant == "") {
			t.Errorf("%q: %v", typed, err)
		}
		if got := groups.GuessIntended(typed); meant != "" && !slices.Equal(got, []string{meant}) {
			t.Errorf("%q means %q; want %s", typed, got, meant)
		}
	}
}

func TestList_Hiders(t *testing.T) {
	for _, tt := range []struct {
		earlier, pattern string
		want             []int
	}{
		{"app/**", "app/shop/**", []int{0}},
		{"app/**", "app", []int{0}},
		{"*/**", "**", []int{0}},
		{"x/** a/** b/**", "{a,b}/web", []int{1, 2}},
		{"a/* a/*/**", "a/*/*", []int{1}},
		{"a/[a-m]* a/[n-z]* a/[0-9]*", "a/*", []int{0, 1, 2}},
		{"**/web", "a/*/web", []int{0}},
		{"a/b **", "a/*", []int{0, 1}},
		{"a/[a-m]* a/[n-z]*", "a/*", nil},
		{"app/shop/**", "app/**", nil},
		{"app/*", "app/**", nil},
		{"app/**", "apps/**", nil},
		{"a/**", "{a,b}/**", nil},
		{"**", "Prod/**", nil},
	} {
		var l pattern.List
		for i, p := range strings.Fields(tt.earlier) {
			l.Add(p, i)
		}
		if got := l.Hiders(tt.pattern); !slices.Equal(got, tt.want) {
			t.Errorf("%s behind %s: %v; want %v", tt.pattern, tt.earlier, got, tt.want)
		}
	}
}

// TestList_Bounds checks that the largest list of ordinary patterns is compared, and that a comparison with
// exponential work ends.
func TestList_Bounds(t *testing.T) {
	var l pattern.List
	for i := range catalog.MaxPatterns {
		p := fmt.Sprintf("team-%d/services/**", i)
		if got := l.Hiders(p); got != nil {
			t.Fatalf("%s is hidden by %v", p, got)
		}
		l.Add(p, i)
	}
	if got := l.Hiders("team-7/services/web"); !slices.Equal(got, []int{7}) {
		t.Errorf("hidden by %v", got)
	}
	l.Add("*a"+strings.Repeat("?", 60), 0)
	if got := l.Hiders("*" + strings.Repeat("?", 70)); got != nil {
		t.Errorf("hidden by %v", got)
	}
}

// FuzzPattern compares the package with doublestar and with the grammars of names.
func FuzzPattern(f *testing.F) {
	for _, tt := range mistakes {
		f.Add(tt.typed, "prod/**", "prod/web")
	}
	f.Add("a/{b,c}*", "**/b?", "a/bb")
	f.Fuzz(func(t *testing.T, p, earlier, name string) {
		for _, k := range []pattern.Kind{pattern.Repositories, pattern.Groups("hq")} {
			for _, meant := range k.GuessIntended(p) {
				if err := k.Check(meant); err != nil {
					t.Fatalf("%q means %q: %v", p, meant, err)
				}
			}
		}
		valid := catalog.Ref{Repository: name, Tag: "1"}.Validate() == nil
		if len(name) < 30 && !strings.ContainsAny(name, `*?[{\`) {
			if err := pattern.Repositories.Check(name); (err == nil) != valid {
				t.Fatalf("repository %q: %v", name, err)
			}
			if err := pattern.Groups("").Check(name); (err == nil) != grouppath.Valid(name) {
				t.Fatalf("group %q: %v", name, err)
			}
		}
		// In doublestar, stars next to other wildcards do not always match an empty text.
		odd := slices.ContainsFunc([]string{"*/**", "***", "**/*", "{", "[!", "[^", `\`}, func(s string) bool {
			return strings.Contains(earlier, s)
		})
		if !valid || odd || pattern.Repositories.Check(p) != nil || pattern.Repositories.Check(earlier) != nil {
			return
		}
		var l pattern.List
		l.Add(earlier, 0)
		if l.Hiders(p) != nil && doublestar.MatchUnvalidated(p, name) && !doublestar.MatchUnvalidated(earlier, name) {
			t.Fatalf("%q does not hide %q from %q", earlier, name, p)
		}
	})
}
