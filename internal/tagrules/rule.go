package tagrules

import (
	"cmp"
	"fmt"
	"math"
	"regexp"
	"slices"
	"strings"

	"github.com/bmatcuk/doublestar/v4"

	"github.com/fanout-io/fanout/internal/phrase"
	"github.com/fanout-io/fanout/pkg/harbor"
)

const (
	// The templates of retention rules that are sure to retain the newest images.
	always, latestPushed = "always", "latestPushedK"
	// unlimited is the number of images that a rule retains always.
	unlimited = math.MaxInt
	// maxPattern bounds a pattern in a text.
	maxPattern = 80
)

// templates are the templates of retention rules, in the words of Harbor's web page.
var templates = map[string]string{
	latestPushed:         "the most recently pushed %d artifacts",
	"latestPulledN":      "the most recently pulled %d artifacts",
	"latestActiveK":      "the most recently active %d artifacts",
	"nDaysSinceLastPush": "the artifacts pushed within the last %d days",
	"nDaysSinceLastPull": "the artifacts pulled within the last %d days",
}

// rule is a rule that is enabled.
type rule struct {
	template           string
	n                  int
	repositories, tags selector
}

// selector selects the names that match a pattern, or all others.
type selector struct {
	pattern  string
	excludes bool
}

// rulesFor returns the enabled rules that apply to a repository, which is named without its project.
func rulesFor(all []harbor.TagRule, repository string) (rules []rule) {
	for _, r := range all {
		n, _ := r.Params[r.Template].(float64)
		x := rule{r.Template, int(n), selectorOf(r.Scope["repository"]), selectorOf(r.Tags)}
		if !r.Disabled && x.repositories.selects(repository) {
			rules = append(rules, x)
		}
	}
	return rules
}

// selectorOf returns the first selector. Harbor's web page writes no others for names.
func selectorOf(list []harbor.Selector) selector {
	if len(list) == 0 {
		return selector{pattern: "**"}
	}
	return selector{cmp.Or(list[0].Pattern, "**"), strings.HasSuffix(strings.ToLower(list[0].Decoration), "excludes")}
}

func (s selector) selects(name string) bool {
	matches, _ := doublestar.Match(s.pattern, name) // a malformed pattern matches nothing
	return matches != s.excludes
}

// wildcard matches a wildcard in a pattern. Its groups are the first choice of a list or of a class.
var wildcard = regexp.MustCompile(`\{([^{},]*)[^{}]*\}|\[(\w)[^]]*\]|\*+|\?`)

// example returns a name that the selector is likely to select.
func (s selector) example() string {
	if s.excludes {
		return "other"
	}
	return wildcard.ReplaceAllStringFunc(s.pattern, func(w string) string {
		m := wildcard.FindStringSubmatch(w)
		return cmp.Or(selector{pattern: m[1] + m[2]}.example(), "1")
	})
}

func (s selector) String() string {
	if s.excludes {
		return "excluding " + phrase.Clip(s.pattern, maxPattern)
	}
	return "matching " + phrase.Clip(s.pattern, maxPattern)
}

// selects reports whether a rule is about an image. One of its tags is enough, also if the rule excludes the others.
func (r rule) selects(tags ...string) bool { return slices.ContainsFunc(tags, r.tags.selects) }

// counts reports whether a rule retains a number of images, so that one of them displaces another.
func (r rule) counts() bool { return strings.HasPrefix(r.template, "latest") }

// String returns the rule as Harbor's web page shows it.
func (r rule) String() string {
	what := "retain " + phrase.Clip(r.template, maxPattern) + " with tags"
	if text, known := templates[r.template]; known {
		what = "retain " + fmt.Sprintf(text, r.n) + " with tags"
	} else if strings.HasPrefix(r.template, "immutable") {
		what = "immutable tags"
	}
	return fmt.Sprintf(`"for the repositories %s, %s %s"`, r.repositories, what, r.tags)
}

// find returns the first rule with a property.
func find(rules []rule, has func(rule) bool) (rule, bool) {
	if i := slices.IndexFunc(rules, has); i >= 0 {
		return rules[i], true
	}
	return rule{}, false
}

// covering returns the first rule that is about one of some tags.
func covering(rules []rule, tags ...string) (rule, bool) {
	return find(rules, func(r rule) bool { return r.selects(tags...) })
}
