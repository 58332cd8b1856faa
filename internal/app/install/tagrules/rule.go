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
	doublestarv4 "github.com/bmatcuk/doublestar/v4"

	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/harbor"
)

const (
	// These are the only templates of retention rules that are sure to retain the newest images.
	templateAlways       = "always"
	templateLatestPushed = "latestPushedK"

	// unlimited is the number of retained images if retention never deletes them.
	unlimited = math.MaxInt
	// maxPatternLength is the length to which a pattern is shortened in a message.
	maxPatternLength = 80
	// maxStars is the maximum number of stars in a pattern that is matched with Harbor's algorithm.
	maxStars = 12
	// untaggedBox names the checkbox for untagged artifacts that each rule has on Harbor's web page.
	untaggedBox = `the box "untagged artifacts"`
)

// templateTexts maps the templates of retention rules to their texts on Harbor's web page.
var templateTexts = map[string]string{
	templateLatestPushed: "the most recently pushed %d artifacts",
	"latestPulledN":      "the most recently pulled %d artifacts",
	"latestActiveK":      "the most recently active %d artifacts",
	"nDaysSinceLastPush": "the artifacts pushed within the last %d days",
	"nDaysSinceLastPull": "the artifacts pulled within the last %d days",
}

// rule is an enabled rule for retention or for immutable tags.
type rule struct {
	template           string // the kind of the rule, such as templateAlways
	amount             int    // the parameter of the template: a number of artifacts or of days
	repositories, tags selector
	untagged           bool // the rule selects all artifacts without a tag, whatever its pattern is
}

// selector selects the names that match a pattern. If excludes is true, it selects all other names.
type selector struct {
	pattern  string
	excludes bool
}

// rulesFor returns the enabled rules that apply to a repository, which is named without its project.
func rulesFor(all []harbor.TagRule, repository string) (rules []rule) {
	for _, r := range all {
		amount, _ := r.Params[r.Template].(float64) // 0 for a template without a parameter
		parsed := rule{
			template:     r.Template,
			amount:       int(amount),
			repositories: selectorOf(r.Scope["repository"]),
			tags:         selectorOf(r.Tags),
			untagged:     selectsUntagged(r.Tags),
		}
		if !r.Disabled && parsed.repositories.selects(repository) {
			rules = append(rules, parsed)
		}
	}
	return rules
}

// selectorOf converts the first selector in list, since Harbor's web page writes only one selector for names.
// An empty list selects all names.
func selectorOf(list []harbor.Selector) selector {
	if len(list) == 0 {
		return selector{pattern: "**"}
	}
	return selector{
		pattern:  cmp.Or(list[0].Pattern, "**"),
		excludes: strings.HasSuffix(strings.ToLower(list[0].Decoration), "excludes"),
	}
}

// selectsUntagged reports whether a rule with the given tag selectors selects untagged artifacts. That depends
// on its checkbox "untagged artifacts". A rule from a version of Harbor without that checkbox selects them.
func selectsUntagged(tags []harbor.Selector) bool {
	if len(tags) == 0 {
		return true
	}
	// Extras is a JSON object with the state of the checkbox. A Harbor without the checkbox sends no such object.
	var extras struct{ Untagged bool }
	if err := json.Unmarshal([]byte(tags[0].Extras), &extras); err != nil {
		return true
	}

	isTicked := extras.Untagged
	if selectorOf(tags).excludes {
		return !isTicked // in an "excluding" rule, a tick leaves them out
	}
	return isTicked
}

// selects reports whether the selector selects a name.
func (s selector) selects(name string) bool {
	if s.excludes {
		return !matchLikeHarbor(s.pattern, name)
	}
	return matchLikeHarbor(s.pattern, name)
}

// matchLikeHarbor reports whether a name matches a pattern. A malformed pattern matches nothing.
//
// It uses the same old version of the library doublestar as Harbor. In that version, a/** does not match a, and
// [!0] matches both ! and 0. But that version takes exponential time, so a pattern with more than maxStars stars
// is matched with version 4.
func matchLikeHarbor(pattern, name string) bool {
	match := doublestar.Match
	if strings.Count(pattern, "*") > maxStars {
		match = doublestarv4.Match
	}
	matches, _ := match(pattern, name)
	return matches
}

// wildcard matches a wildcard in a pattern, which has one of these forms:
//   - a list such as {a,b}, whose first choice is captured as group 1;
//   - a class such as [ab], whose first character is captured as group 2;
//   - one or more stars, or a question mark.
var wildcard = regexp.MustCompile(`\{([^{},]*)[^{}]*\}|\[(\w)[^]]*\]|\*+|\?`)

// example returns a name that the selector is likely to select, such as "web-1" for "{web,api}-*".
func (s selector) example() string {
	if s.excludes {
		return "other"
	}
	return wildcard.ReplaceAllStringFunc(s.pattern, exampleOfWildcard)
}

// exampleOfWildcard returns a text to put in place of one wildcard.
func exampleOfWildcard(w string) string {
	groups := wildcard.FindStringSubmatch(w)
	firstChoice, firstCharacter := groups[1], groups[2]

	switch {
	case firstChoice != "":
		return wildcard.ReplaceAllStringFunc(firstChoice, exampleOfWildcard) // a choice may contain wildcards itself
	case firstCharacter != "":
		return firstCharacter
	}
	return "1"
}

func (s selector) String() string {
	if s.excludes {
		return "excluding " + phrase.Clip(s.pattern, maxPatternLength)
	}
	return "matching " + phrase.Clip(s.pattern, maxPatternLength)
}

// selects reports whether a rule applies to an image with the given tags. One selected tag is enough, even if
// the rule excludes the other tags.
func (r rule) selects(tags ...string) bool { return slices.ContainsFunc(tags, r.tags.selects) }

// retainsByCount reports whether a rule retains a fixed number of images, so that one image can displace
// another. The names of all such templates begin with "latest".
func (r rule) retainsByCount() bool { return strings.HasPrefix(r.template, "latest") }

// String returns the rule as Harbor's web page displays it.
func (r rule) String() string {
	what := "retain " + phrase.Clip(r.template, maxPatternLength) + " with tags"
	if text, known := templateTexts[r.template]; known {
		what = "retain " + fmt.Sprintf(text, r.amount) + " with tags"
	} else if strings.HasPrefix(r.template, "immutable") {
		what = "immutable tags"
	}
	return fmt.Sprintf(`"for the repositories %s, %s %s"`, r.repositories, what, r.tags)
}

// describeAsNew describes a rule that the user should add, including how to set its checkbox so that the rule
// does not select untagged artifacts.
func (r rule) describeAsNew() string {
	if r.tags.excludes {
		return r.String() + " with " + untaggedBox + " ticked"
	}
	return r.String() + " with " + untaggedBox + " cleared"
}

// omitUntaggedFix describes how the user changes an existing rule so that it selects no untagged artifacts.
func (r rule) omitUntaggedFix() string {
	if r.tags.excludes {
		return "tick " + untaggedBox + " in that rule, so that it excludes them"
	}
	return "clear " + untaggedBox + " in that rule"
}

// findRule returns the first rule for which matches returns true, and whether there is one.
func findRule(rules []rule, matches func(rule) bool) (rule, bool) {
	if i := slices.IndexFunc(rules, matches); i >= 0 {
		return rules[i], true
	}
	return rule{}, false
}

// findSelecting returns the first rule that selects any of the tags, and whether there is one.
func findSelecting(rules []rule, tags ...string) (rule, bool) {
	return findRule(rules, func(r rule) bool { return r.selects(tags...) })
}
