// Package rename renames repositories by an ordered list of rules with wildcards. Its functions depend only on
// their arguments.
package rename

import (
	"slices"
	"strings"
)

// Rule renames each repository that matches the pattern Match. For example, the rule with the Match
// "library/**" and the As "mirror/**" renames library/nginx to mirror/nginx.
//
// The parts of a name are separated by slashes. In Match, "*" matches any text within one part, and "**" as a
// part of its own matches any number of parts, including none. The wildcards of As are replaced, in order, by
// the texts that the wildcards of Match have matched. If a "*" of As is replaced by several parts, they are
// joined by "-".
type Rule struct {
	Match, As string
}

// Map is a list of rules, in which the first matching rule applies. A repository that matches no rule keeps
// its name. The zero value has no rules. It is safe for concurrent use.
type Map struct {
	rules []rule
}

// rule is a Rule whose patterns are split into their parts.
type rule struct{ match, as []string }

// Problem describes an error in a rule. Text is a message for the rule's author, and includes the fix.
type Problem struct {
	Rule int // the index of the rule
	Text string
}

// New parses rules, and returns the errors that each rule has by itself. The Map contains the invalid rules,
// too. Contradictions finds the errors between rules.
func New(rules []Rule) (*Map, []Problem) {
	m := &Map{}
	var problems []Problem
	for i, r := range rules {
		parsed := rule{match: strings.Split(r.Match, "/"), as: strings.Split(r.As, "/")}
		m.rules = append(m.rules, parsed)
		if text := parsed.whyInvalid(); text != "" {
			problems = append(problems, Problem{i, text})
		}
	}
	return m, problems
}

// whyInvalid describes the first error in a rule. It returns "" if the rule is valid.
func (r rule) whyInvalid() string {
	for _, pattern := range [][]string{r.match, r.as} {
		text := strings.Join(pattern, "/")
		switch {
		case text == "":
			return `has no match or no as; set both, such as {match: "library/**", as: "mirror/**"}`
		case countDoubleStars(pattern) > 1:
			return quote(text) + " has more than one **; use at most one"
		}

		for _, part := range pattern {
			if part != "**" && strings.Count(part, "*") > 1 {
				return quote(text) + " has more than one * in a part; use at most one, or ** as a part of " +
					"its own"
			}
		}
	}

	if countWildcards(r.as) != countWildcards(r.match) {
		return quote(strings.Join(r.as, "/")) + " does not have as many wildcards as " +
			quote(strings.Join(r.match, "/")) + ", so several repositories would get one name; repeat each * " +
			"and ** in as"
	}
	return ""
}

func quote(s string) string { return `"` + s + `"` }

// countWildcards counts the parts of a pattern that have a wildcard of either kind.
func countWildcards(pattern []string) (n int) {
	for _, part := range pattern {
		if strings.Contains(part, "*") {
			n++
		}
	}
	return n
}

// countDoubleStars counts the parts of a pattern that are "**".
func countDoubleStars(pattern []string) (n int) {
	for _, part := range pattern {
		if part == "**" {
			n++
		}
	}
	return n
}

// Name returns the new name of a repository, or "" if the rules remove all of its parts.
func (m *Map) Name(repository string) string {
	if m == nil || len(m.rules) == 0 {
		return repository
	}
	_, name := m.apply(repository)
	return name
}

// apply returns the index of the rule that applies to a repository, and the new name. If no rule matches, it
// returns -1 and the unchanged name.
func (m *Map) apply(repository string) (ruleIndex int, name string) {
	parts := strings.Split(repository, "/")
	for i, r := range m.rules {
		if found, ok := capture(r.match, parts); ok {
			return i, fill(r.as, found)
		}
	}
	return -1, repository
}

// capture matches the parts of a name against a pattern, and returns the text that each wildcard has matched.
func capture(pattern, parts []string) (captured []string, ok bool) {
	start := slices.Index(pattern, "**")
	if start < 0 {
		return capturePartByPart(pattern, parts)
	}

	// A valid pattern has only one "**". Each other part of the pattern takes one part of the name, so "**"
	// takes those that are left over: parts[start:end].
	patternAfter := pattern[start+1:]
	end := len(parts) - len(patternAfter)
	if end < start {
		return nil, false
	}

	before, ok := capturePartByPart(pattern[:start], parts[:start])
	if !ok {
		return nil, false
	}
	after, ok := capture(patternAfter, parts[end:])
	if !ok {
		return nil, false
	}
	middle := strings.Join(parts[start:end], "/")
	return slices.Concat(before, []string{middle}, after), true
}

// capturePartByPart is like capture, for a pattern without "**".
func capturePartByPart(pattern, parts []string) (captured []string, ok bool) {
	if len(pattern) != len(parts) {
		return nil, false
	}

	for i, part := range parts {
		prefix, suffix, hasWildcard := strings.Cut(pattern[i], "*")
		if !hasWildcard {
			if pattern[i] != part {
				return nil, false
			}
			continue
		}

		rest, hasPrefix := strings.CutPrefix(part, prefix)
		text, hasSuffix := strings.CutSuffix(rest, suffix)
		if !hasPrefix || !hasSuffix {
			return nil, false
		}
		captured = append(captured, text)
	}
	return captured, true
}

// fill replaces the wildcards of a pattern by texts, in order, and returns the resulting name. It leaves out
// empty parts.
func fill(pattern, texts []string) string {
	var parts []string
	for _, p := range pattern {
		switch {
		case p == "**":
			p = texts[0]
			texts = texts[1:]
		case strings.Contains(p, "*"):
			p = strings.Replace(p, "*", strings.ReplaceAll(texts[0], "/", "-"), 1)
			texts = texts[1:]
		}
		if p != "" {
			parts = append(parts, p)
		}
	}
	return strings.Join(parts, "/")
}

// example returns a repository that a rule matches, with the given text for each wildcard.
func (r rule) example(text string) string {
	return fill(r.match, slices.Repeat([]string{text}, countWildcards(r.match)))
}

// Contradictions reports rules that never apply, and pairs of rules that give the same name to different
// repositories. It ignores rules whose new names overlap only partly, because such a conflict depends on which
// repositories exist. It compares every pair of rules. New must have returned no problems for m.
func (m *Map) Contradictions() (problems []Problem) {
	for i := range m.rules {
		if text := m.whyNeverApplies(i); text != "" {
			problems = append(problems, Problem{i, text})
		} else if text := m.whyCollides(i); text != "" {
			problems = append(problems, Problem{i, text})
		}
	}
	return problems
}

// whyNeverApplies describes the earlier rule that takes all repositories of rule i. It returns "" if there is
// none.
func (m *Map) whyNeverApplies(i int) string {
	// Test one example, in which each wildcard stands for 16 parts. An earlier rule that matches a name this
	// deep is assumed to be at least as general as rule i.
	longText := strings.Repeat("x/", 15) + "x"
	first, _ := m.apply(m.rules[i].example(longText))
	if first >= i {
		return ""
	}
	return "never applies, because rule " + quote(strings.Join(m.rules[first].match, "/")) +
		" above it matches the same repositories; move it above that rule, or remove it"
}

// whyCollides describes the first earlier rule that produces the same new names as rule i. It returns "" if
// there is none.
func (m *Map) whyCollides(i int) string {
	for earlier := range i {
		// The example of each rule must collide with a repository of the other. A collision in only one
		// direction means that their new names overlap only partly.
		earlierRepo, laterRepo, name := m.findCollision(earlier, i)
		_, _, reverseName := m.findCollision(i, earlier)
		if name != "" && reverseName != "" {
			return quote(earlierRepo) + " and " + quote(laterRepo) + " would both be " + quote(name) +
				"; give the rules different names in as"
		}
	}
	return ""
}

// findCollision takes an example repository of rule i, and looks for a repository of rule j that gets the same
// new name. It returns both repositories and that name, or empty strings if there is no such repository.
func (m *Map) findCollision(i, j int) (repoI, repoJ, name string) {
	repoI = m.rules[i].example("x")
	ruleOfRepoI, name := m.apply(repoI)
	if ruleOfRepoI != i {
		return "", "", "" // an earlier rule takes the example
	}

	// Apply rule j backwards to the new name.
	captured, ok := capture(m.rules[j].as, strings.Split(name, "/"))
	if !ok {
		return "", "", "" // rule j can't produce this name
	}
	repoJ = fill(m.rules[j].match, captured)

	// Check that this repository really gets the name from rule j.
	ruleOfRepoJ, nameOfRepoJ := m.apply(repoJ)
	if ruleOfRepoJ != j || nameOfRepoJ != name {
		return "", "", ""
	}
	return repoI, repoJ, name
}
