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

// maxNames is the largest number of rules in registry.names.
const maxNames = 64

// everything is the pattern of a rule without a name filter.
const everything = "**"

// nameRepositories finds out which repositories the rules send to a place, and which names they have there. The places
// that send to it must have been done before.
func (t *tree) nameRepositories(p *place) {
	for _, l := range p.in {
		for _, selected := range l.filter() {
			if err := glob.Repositories.Check(selected); err != nil {
				p.note("a filter of %s is left out, because %v", l.policy.Name, err)
				continue
			}
			for _, text := range l.from.origins(selected) {
				if !slices.Contains(l.selects, text) {
					l.selects = append(l.selects, text)
				}
			}
		}
		if p.group.top {
			if l.policy.Namespace != "" {
				p.note("%s puts images into %s; all registries of headquarters have the same names, so they stay as they are", l.policy.Name, l.policy.Namespace)
			}
			continue
		}
		p.addNames(l)
	}
	if p.dropContradictions() {
		p.nameAlone()
	}
}

// Repositories returns the patterns of repositories that a rule selects.
func Repositories(p *harbor.Policy) []string { return (&link{policy: p}).filter() }

// filter returns the patterns of repositories that a rule selects, by their names at the place that sends.
func (l *link) filter() []string {
	for _, f := range l.policy.Filters {
		if text := strings.Trim(f.Text(), "/ "); f.Type == harbor.FilterName && text != "" {
			return alternatives(text)
		}
	}
	return []string{everything}
}

// alternatives returns a pattern for each alternative in braces.
func alternatives(text string) (out []string) {
	before, rest, open := strings.Cut(text, "{")
	inner, after, closed := strings.Cut(rest, "}")
	if !open || !closed {
		return []string{text}
	}
	for choice := range strings.SplitSeq(inner, ",") {
		out = append(out, alternatives(before+choice+after)...)
	}
	return out
}

// origins returns what a pattern of names here selects, by the names at headquarters. A place passes on only what it
// gets itself.
func (p *place) origins(text string) []string {
	if p.group.top || len(p.in) == 0 {
		return []string{text}
	}
	var within []string
	for _, l := range p.in {
		for _, had := range l.selects {
			here := rename1(p.names, had)
			switch {
			case covers(here, text):
				return []string{rename1(swapped(p.names), text)}
			case covers(text, here):
				within = append(within, had)
			}
		}
	}
	if len(within) == 0 {
		return []string{rename1(swapped(p.names), text)}
	}
	return within
}

// covers reports whether a pattern surely selects everything that another one selects.
func covers(pattern, other string) bool {
	prefix, all := strings.CutSuffix(pattern, everything)
	return pattern == other || all && strings.HasPrefix(other, prefix)
}

// rename1 returns the new name of a repository or, for rules with patterns, that of a pattern.
func rename1(rules []rename.Rule, name string) string {
	m, _ := rename.New(rules)
	return m.Name(name)
}

// swapped returns the rules that undo others.
func swapped(rules []rename.Rule) []rename.Rule {
	out := make([]rename.Rule, len(rules))
	for i, r := range rules {
		out[i] = rename.Rule{Match: r.As, As: r.Match}
	}
	return out
}

var errTooShort = errors.New("the name has too few parts")

// replace returns the name that Harbor gives a repository at the destination of a rule.
func replace(name, namespace string, count int) (string, error) {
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

// replacePattern returns the pattern of the names that Harbor gives to the repositories of a pattern. Without ok, there
// is none that fanout could use: a part with a wildcard would get lost.
func replacePattern(pattern, namespace string, count int) (as string, ok bool) {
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
			parts[last] = "*" // deeper names are joined by "-": see addExceptions
		}
	}
	if count > last || strings.Contains(strings.Join(parts[:count], "/"), "*") {
		return "", false
	}
	return namespace + "/" + strings.Join(parts[count:], "/"), true
}

// addNames adds the names that a rule gives to repositories, as far as they differ from those at headquarters.
func (p *place) addNames(l *link) {
	namespace, count := l.policy.Namespace, l.policy.Replaces()
	exact := true
	for _, text := range l.filter() {
		if glob.Repositories.Check(text) != nil {
			continue
		}
		as, ok := replacePattern(text, namespace, count)
		exact = exact && ok && (namespace == "" || count >= 0 || !strings.HasSuffix(text, everything))
		if match := rename1(swapped(l.from.names), text); ok && match != as && !slices.Contains(p.names, rename.Rule{Match: match, As: as}) {
			p.names = append(p.names, rename.Rule{Match: match, As: as})
		}
	}
	if !exact {
		p.note("%s puts images into %s without a part of their names, so two could get the same one; fanout joins the parts by \"-\", or "+
			"keeps the name, except for repositories that are listed in registry.names", l.policy.Name, namespace)
	}
	p.addExceptions(l)
}

// addExceptions adds a name for each repository that would get another name than from Harbor.
func (p *place) addExceptions(l *link) {
	var exceptions []rename.Rule
	for origin, want := range l.known() {
		if rename1(p.names, origin) != want {
			exceptions = append(exceptions, rename.Rule{Match: origin, As: want})
		}
	}
	p.addOneByOne(l, exceptions)
}

// known returns the repositories that a rule sends and that exist, by their names at headquarters, with those that Harbor
// gives them.
func (l *link) known() iter.Seq2[string, string] {
	return func(yield func(string, string) bool) {
		for _, name := range l.from.repositories {
			if !slices.ContainsFunc(l.filter(), func(f string) bool { return f == everything || doublestar.MatchUnvalidated(f, name) }) {
				continue
			}
			want, err := replace(name, l.policy.Namespace, l.policy.Replaces())
			if err == nil && !yield(rename1(swapped(l.from.names), name), want) {
				return
			}
		}
	}
}

// addOneByOne adds names for single repositories that a rule sends, as far as there is room.
func (p *place) addOneByOne(l *link, exceptions []rename.Rule) {
	if room := maxNames - len(p.names); len(exceptions) > room {
		p.note("%s gives %d repositories names that no pattern describes, and registry.names has room for %d: the others get a new name",
			l.policy.Name, len(exceptions), room)
		exceptions = exceptions[:max(room, 0)]
	}
	p.names = append(exceptions, p.names...)
}

// nameAlone names the repositories that lost the pattern for their names one by one, unless another one has the name
// there: Harbor mixes the two.
func (p *place) nameAlone() {
	owners := map[string]bool{}
	right := map[string]bool{} // the names there, and the repositories that have one from Harbor
	for _, l := range p.in {
		for origin, want := range l.known() {
			has := rename1(p.names, origin)
			owners[has] = true
			right[origin] = right[origin] || has == want
		}
	}
	for _, l := range p.in {
		var alone []rename.Rule
		for origin, want := range l.known() {
			if !right[origin] && !owners[want] {
				alone = append(alone, rename.Rule{Match: origin, As: want})
				owners[want], right[origin] = true, true
			}
		}
		p.addOneByOne(l, alone)
	}
}

// dropContradictions removes names that fanout refuses, because two repositories would have the same one. It reports
// whether there were any.
func (p *place) dropContradictions() (dropped bool) {
	for {
		m, problems := rename.New(p.names)
		if len(problems) == 0 {
			problems = m.Contradictions()
		}
		if len(problems) == 0 {
			return dropped
		}
		dropped = true
		bad := p.names[problems[0].Rule]
		p.note("%s can't be named %s there, since another repository has that name, or it has another name already: see registry.names",
			bad.Match, bad.As)
		p.names = slices.Delete(p.names, problems[0].Rule, problems[0].Rule+1)
	}
}
