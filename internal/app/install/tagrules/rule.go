package tagrules

import (
	"cmp"
	"encoding/json"
	"fmt"
	"math"
	"regexp"
	"slices"
	"strings"

	"github.com/bmatcuk/doublestar"
	linear "github.com/bmatcuk/doublestar/v4"

	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/harbor"
)

const (
	// The templates of retention rules that are sure to retain the newest images.
	templateAlways, templateLatestPushed = "always", "latestPushedK"
	// unlimited is the number of images that a rule retains always.
	unlimited = math.MaxInt
	// maxPatternLength bounds a pattern in a text.
	maxPatternLength = 80
	// maxStars bounds the stars of a pattern that is matched as Harbor does. That takes exponential time.
	maxStars = 12
	// untaggedBox is the label of a rule's box on Harbor's web page.
	untaggedBox = `the box "untagged artifacts"`
)

// templateTexts are the templates of retention rules, in the words of Harbor's web page.
var templateTexts = map[string]string{
	templateLatestPushed: "the most recently pushed %d artifacts",
	"latestPulledN":      "the most recently pulled %d artifacts",
	"latestActiveK":      "the most recently active %d artifacts",
	"nDaysSinceLastPush": "the artifacts pushed within the last %d days",
	"nDaysSinceLastPull": "the artifacts pulled within the last %d days",
}

// rule is a rule that is enabled.
type rule struct {
	template           string
	amount             int
	repositories, tags selector
	untagged           bool // it selects all artifacts without a tag, whatever its pattern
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
		parsed := rule{r.Template, int(n), selectorOf(r.Scope["repository"]), selectorOf(r.Tags), selectsUntagged(r.Tags)}
		if !r.Disabled && parsed.repositories.selects(repository) {
			rules = append(rules, parsed)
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

// selectsUntagged reads the box. With "excluding", a tick leaves untagged artifacts out. A rule from before the box
// selects them.
func selectsUntagged(tags []harbor.Selector) bool {
	var extras struct{ Untagged bool }
	if len(tags) == 0 || json.Unmarshal([]byte(tags[0].Extras), &extras) != nil {
		return true
	}
	return extras.Untagged != selectorOf(tags).excludes
}

// selects matches with Harbor's version of doublestar. There a/** does not match a, and [!0] matches ! and 0.
func (s selector) selects(name string) bool {
	match := doublestar.Match
	if strings.Count(s.pattern, "*") > maxStars {
		match = linear.Match
	}
	matches, _ := match(s.pattern, name) // a malformed pattern matches nothing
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
		return "excluding " + phrase.Clip(s.pattern, maxPatternLength)
	}
	return "matching " + phrase.Clip(s.pattern, maxPatternLength)
}

// selects reports whether a rule is about an image. One of its tags is enough, also if the rule excludes the others.
func (r rule) selects(tags ...string) bool { return slices.ContainsFunc(tags, r.tags.selects) }

// retainsByCount reports whether a rule retains a number of images, so that one of them displaces another.
func (r rule) retainsByCount() bool { return strings.HasPrefix(r.template, "latest") }

// String returns the rule as Harbor's web page shows it.
func (r rule) String() string {
	what := "retain " + phrase.Clip(r.template, maxPatternLength) + " with tags"
	if text, known := templateTexts[r.template]; known {
		what = "retain " + fmt.Sprintf(text, r.amount) + " with tags"
	} else if strings.HasPrefix(r.template, "immutable") {
		what = "immutable tags"
	}
	return fmt.Sprintf(`"for the repositories %s, %s %s"`, r.repositories, what, r.tags)
}

// describeAsNew returns a rule that is to be added. It leaves out untagged artifacts.
func (r rule) describeAsNew() string {
	if r.tags.excludes {
		return r.String() + " with " + untaggedBox + " ticked"
	}
	return r.String() + " with " + untaggedBox + " cleared"
}

// omitUntaggedFix returns the change after which a rule selects no untagged artifacts.
func (r rule) omitUntaggedFix() string {
	if r.tags.excludes {
		return "tick " + untaggedBox + " in that rule, so that it excludes them"
	}
	return "clear " + untaggedBox + " in that rule"
}

// findRule returns the first rule with a property.
func findRule(rules []rule, matches func(rule) bool) (rule, bool) {
	if i := slices.IndexFunc(rules, matches); i >= 0 {
		return rules[i], true
	}
	return rule{}, false
}

// findSelecting returns the first rule that is about one of some tags.
func findSelecting(rules []rule, tags ...string) (rule, bool) {
	return findRule(rules, func(r rule) bool { return r.selects(tags...) })
}
