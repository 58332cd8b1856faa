package rules

import (
	"errors"
	"iter"
	"slices"
	"strings"

	"github.com/bmatcuk/doublestar/v4"

	glob "github.com/fanout-io/fanout/internal/names/pattern"
	"github.com/fanout-io/fanout/internal/names/rename"
	"github.com/fanout-io/fanout/pkg/harbor"
)

// A Harbor rule can give a repository another name at its destination. fanout identifies a repository by its
// name at headquarters, and each site has rename rules (the key registry.names) for the names that differ in
// its own registry. This file derives those rename rules, so that the repositories keep the names that Harbor
// gave them. For example, a Harbor rule that sends "library/**" to the namespace "mirror", in place of the
// first part, becomes the rename rule {match: "library/**", as: "mirror/**"}.
//
// A place is a registry that takes part in replication, and a link is a Harbor rule between two places. An
// exception is a rename rule for a single repository, where no pattern gives the right name. A note is a
// comment for the operator in the site's generated file.
//
// nameRepositories is the entry point. It derives the rename rules of one place in three steps:
//  1. addRenames adds a rule for each name filter of a link, and exceptions where those rules give other names
//     than Harbor does.
//  2. dropContradictions removes the rules that fanout would refuse.
//  3. restoreHarborNames adds exceptions for the repositories that have lost their rule in step 2.

// maxNames is the largest number of rules in registry.names.
const maxNames = 64

// everything is the pattern of a rule without a name filter.
const everything = "**"

// nameRepositories determines which repositories the incoming links of p select (link.selected), and which
// names those repositories have at p (p.renames). It uses the same results of the places that send to p, so
// call it for those places first.
func (t *tree) nameRepositories(p *place) {
	for _, l := range p.incoming {
		p.setSelected(l)
		switch {
		case !p.group.isHeadquarters:
			p.addRenames(l)
		case l.policy.Namespace != "":
			p.addNote("%s puts images into %s; all registries of headquarters have the same names, so they stay as they are", l.policy.Name, l.policy.Namespace)
		}
	}

	if dropped := p.dropContradictions(); dropped {
		p.restoreHarborNames()
	}
}

// setSelected translates the name filters of the incoming link l into l.selected, which has patterns of names
// at headquarters. It leaves out an invalid filter, and adds a note about it.
func (p *place) setSelected(l *link) {
	for _, filter := range l.nameFilters() {
		if err := glob.Repositories.Check(filter); err != nil {
			p.addNote("a filter of %s is left out, because %v", l.policy.Name, err)
			continue
		}
		for _, pattern := range l.from.patternsAtHeadquarters(filter) {
			if !slices.Contains(l.selected, pattern) {
				l.selected = append(l.selected, pattern)
			}
		}
	}
}

// Repositories returns the patterns of repositories that a rule selects.
func Repositories(p *harbor.Policy) []string { return (&link{policy: p}).nameFilters() }

// nameFilters returns the patterns of the repositories that a rule selects, by their names at the sending
// place. The patterns have no alternatives in braces.
func (l *link) nameFilters() []string {
	for _, f := range l.policy.Filters {
		text := strings.Trim(f.Text(), "/ ")
		if f.Type == harbor.FilterName && text != "" {
			return expandBraces(text)
		}
	}
	return []string{everything}
}

// expandBraces returns a pattern for each alternative in braces: "{a,b}/**" becomes "a/**" and "b/**".
func expandBraces(text string) (out []string) {
	before, rest, open := strings.Cut(text, "{")
	inner, after, closed := strings.Cut(rest, "}")
	if !open || !closed {
		return []string{text}
	}

	for choice := range strings.SplitSeq(inner, ",") {
		out = append(out, expandBraces(before+choice+after)...)
	}
	return out
}

// patternsAtHeadquarters translates a pattern of repository names at p into patterns of names at headquarters.
//
// A place can pass on only the repositories that it receives, so a wider pattern is narrowed to those. For
// example, "**" becomes "shop/**" if p receives only "shop/**".
func (p *place) patternsAtHeadquarters(pattern string) []string {
	if p.group.isHeadquarters || len(p.incoming) == 0 {
		return []string{pattern}
	}

	var covered []string
	for _, l := range p.incoming {
		for _, received := range l.selected {
			receivedHere := applyRenames(p.renames, received)
			switch {
			case covers(receivedHere, pattern):
				// p receives everything that the pattern selects, so only undo p's renames.
				return []string{p.originOf(pattern)}
			case covers(pattern, receivedHere):
				// p receives just a part of what the pattern selects, so keep that part.
				covered = append(covered, received)
			}
		}
	}

	if len(covered) == 0 {
		// No received pattern is comparable, so the pattern is not narrowed.
		return []string{p.originOf(pattern)}
	}
	return covered
}

// originOf returns the "origin" of a repository that has the given name at p, which is its name at
// headquarters. name may also be a pattern.
func (p *place) originOf(name string) string { return applyRenames(inverted(p.renames), name) }

// covers reports whether pattern certainly selects every name that other selects. It compares only the texts,
// so it misses some patterns that do cover the other.
func covers(pattern, other string) bool {
	if pattern == other {
		return true
	}
	prefix, endsWithAny := strings.CutSuffix(pattern, everything)
	return endsWithAny && strings.HasPrefix(other, prefix)
}

// applyRenames returns the name that the rules give to a repository. name may also be a pattern, which rules
// with wildcards rename in the same way.
func applyRenames(rules []rename.Rule, name string) string {
	// The problems can be ignored here, because dropContradictions reports and removes invalid rules.
	m, _ := rename.New(rules)
	return m.Name(name)
}

// inverted returns the rename rules that undo the given rules.
func inverted(rules []rename.Rule) []rename.Rule {
	out := make([]rename.Rule, len(rules))
	for i, r := range rules {
		out[i] = rename.Rule{Match: r.As, As: r.Match}
	}
	return out
}

var errTooShort = errors.New("the name has too few parts")

// destinationName returns the name that Harbor gives a repository at the destination of a rule. The namespace
// replaces the first count parts of the name or, if count is negative, all parts but the last. For example,
// the namespace "mirror" with a count of 1 turns "shop/eu/web" into "mirror/eu/web". An empty namespace keeps
// the name. destinationName returns errTooShort if no part would be left.
func destinationName(name, namespace string, count int) (string, error) {
	parts := strings.Split(name, "/")
	last := len(parts) - 1
	switch {
	case namespace == "":
		return name, nil
	case count < 0:
		return namespace + "/" + parts[last], nil
	case count > last:
		return "", errTooShort
	}
	return namespace + "/" + strings.Join(parts[count:], "/"), nil
}

// destinationPattern is like destinationName, but for a pattern. ok is false if no rename rule can express the
// change: a part with a wildcard would be lost, no part would remain, or the pattern has other wildcards than
// * and **.
func destinationPattern(pattern, namespace string, count int) (as string, ok bool) {
	parts := strings.Split(pattern, "/")
	last := len(parts) - 1
	if namespace == "" {
		return pattern, true
	}
	if strings.ContainsAny(pattern, "?[\\") {
		return "", false
	}

	if count < 0 {
		count = last
		if parts[last] == everything {
			// Harbor keeps only the last part of a deep name, but a rename rule with "*" joins the parts by "-".
			// Use "*" anyway: addExceptions restores Harbor's names for the repositories that exist.
			parts[last] = "*"
		}
	}
	// The namespace replaces parts[:count]. Those parts must have no wildcard, and at least one part must
	// remain.
	if count > last || strings.Contains(strings.Join(parts[:count], "/"), "*") {
		return "", false
	}

	return namespace + "/" + strings.Join(parts[count:], "/"), true
}

// addRenames adds rename rules to p, so that the repositories of the link l keep the names that Harbor gives
// them at p. A repository needs no rule if it has the same name at headquarters.
func (p *place) addRenames(l *link) {
	namespace := l.policy.Namespace
	count := l.policy.Replaces()
	keepsOnlyLastPart := namespace != "" && count < 0

	// exact stays true while the rename rules give every repository the same name as Harbor does.
	exact := true
	for _, pattern := range l.nameFilters() {
		if glob.Repositories.Check(pattern) != nil {
			// setSelected has added a note about this invalid pattern.
			continue
		}

		as, ok := destinationPattern(pattern, namespace, count)

		if !ok {
			exact = false
			continue
		}
		if flattensNames := keepsOnlyLastPart && strings.HasSuffix(pattern, everything); flattensNames {
			// The rule is still added, but it gives deep names another form: see destinationPattern.
			exact = false
		}

		rule := rename.Rule{Match: l.from.originOf(pattern), As: as}
		if rule.Match != rule.As && !slices.Contains(p.renames, rule) {
			p.renames = append(p.renames, rule)
		}
	}

	if !exact {
		p.addNote("%s puts images into %s without a part of their names, so two could get the same one; fanout joins the parts by \"-\", or "+
			"keeps the name, except for repositories that are listed in registry.names", l.policy.Name, namespace)
	}
	p.addExceptions(l)
}

// addExceptions compares the name that p.renames gives each existing repository of l with the name that Harbor
// gives it. Where the two names differ, it adds an exception with Harbor's name.
func (p *place) addExceptions(l *link) {
	var exceptions []rename.Rule
	for origin, harborName := range l.knownRepositories() {
		if applyRenames(p.renames, origin) != harborName {
			exceptions = append(exceptions, rename.Rule{Match: origin, As: harborName})
		}
	}
	p.prependExceptions(l, exceptions)
}

// knownRepositories yields two names for each existing repository that the link sends: its origin, and the name
// that Harbor gives it at the destination.
func (l *link) knownRepositories() iter.Seq2[string, string] {
	return func(yield func(string, string) bool) {
		for _, name := range l.from.repositories {
			if !l.selectsName(name) {
				continue
			}

			harborName, err := destinationName(name, l.policy.Namespace, l.policy.Replaces())
			if err != nil {
				// Harbor does not replicate a repository whose name is too short.
				continue
			}
			if !yield(l.from.originOf(name), harborName) {
				return
			}
		}
	}
}

// selectsName reports whether a name filter of l matches the name of a repository at the sending place.
func (l *link) selectsName(name string) bool {
	return slices.ContainsFunc(l.nameFilters(), func(filter string) bool {
		return filter == everything || doublestar.MatchUnvalidated(filter, name)
	})
}

// prependExceptions puts the exceptions for the link l at the front of p.renames, because the first matching
// rule applies. It omits the exceptions that would exceed maxNames, and adds a note about them.
func (p *place) prependExceptions(l *link, exceptions []rename.Rule) {
	if room := maxNames - len(p.renames); len(exceptions) > room {
		p.addNote("%s gives %d repositories names that no pattern describes, and registry.names has room for %d: the others get a new name",
			l.policy.Name, len(exceptions), room)
		exceptions = exceptions[:max(room, 0)]
	}
	p.renames = append(exceptions, p.renames...)
}

// restoreHarborNames runs after dropContradictions has removed rename rules. It adds an exception for each
// existing repository that now lacks Harbor's name at p.
//
// A repository gets no exception if another repository has that name already. Harbor would mix the images of
// the two, but fanout does not allow that.
func (p *place) restoreHarborNames() {
	isNameTaken := map[string]bool{}   // by the name at p
	hasHarborName := map[string]bool{} // by origin
	for _, l := range p.incoming {
		for origin, harborName := range l.knownRepositories() {
			currentName := applyRenames(p.renames, origin)
			isNameTaken[currentName] = true
			if currentName == harborName {
				hasHarborName[origin] = true
			}
		}
	}

	for _, l := range p.incoming {
		var exceptions []rename.Rule
		for origin, harborName := range l.knownRepositories() {
			if !hasHarborName[origin] && !isNameTaken[harborName] {
				exceptions = append(exceptions, rename.Rule{Match: origin, As: harborName})
				isNameTaken[harborName] = true
				hasHarborName[origin] = true
			}
		}
		p.prependExceptions(l, exceptions)
	}
}

// dropContradictions removes the rename rules that fanout would refuse, for example because two repositories
// would get the same name. It reports whether it removed any.
func (p *place) dropContradictions() (dropped bool) {
	for {
		m, problems := rename.New(p.renames)
		if len(problems) == 0 {
			problems = m.Contradictions()
		}
		if len(problems) == 0 {
			return dropped
		}

		// Remove only the first bad rule, since that may solve the other problems too.
		dropped = true
		badIndex := problems[0].Rule
		bad := p.renames[badIndex]
		p.addNote("%s can't be named %s there, since another repository has that name, or it has another name already: see registry.names",
			bad.Match, bad.As)
		p.renames = slices.Delete(p.renames, badIndex, badIndex+1)
	}
}
