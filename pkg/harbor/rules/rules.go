// Package rules converts Harbor's replication rules into the configuration files of a fabric that delivers the
// same images. It does no I/O.
//
// The registries that the rules connect become sites, and the rules between them define the tree of groups
// (see tree.go). The filters of a rule become subscriptions, and its destination namespace becomes rename
// rules (see names.go). Where fanout behaves differently from a rule, a comment in the file describes the
// difference and what to do about it.
package rules

import (
	"cmp"
	"errors"
	"slices"
	"strings"

	"github.com/fanout-io/fanout/internal/names/rename"
	"github.com/fanout-io/fanout/pkg/harbor"
)

// Harbor is one Harbor with its rules.
type Harbor struct {
	URL      string
	Policies []harbor.Policy
	// ExternalURL is the address that the Harbor gives to its users. Registries are all registries that it
	// knows, including those that no rule uses. Both are used to name the sites, and are empty if they are not
	// known.
	ExternalURL string
	Registries  []harbor.Registry
	// Repositories are the names of this Harbor's repositories, or nil if they are not known. With them, a
	// repository whose name fits no pattern can keep the name that Harbor gave it at the destination.
	Repositories []string
}

// File is the configuration of one site, without the addresses and certificates that the site gets when it joins.
type File struct {
	Site, Group string
	// Registry is the address of the site's registry.
	Registry string
	// Rules are the names of the Harbor rules that send images to the site, without those whose work fanout
	// has already taken over. At headquarters, they are the rules that send from the site, or between two
	// registries of headquarters.
	Rules []string
	// Notes describe the behaviour of the rules that has no equivalent in fanout, and what to do about it.
	Notes []string
	// Text is the content of the file, in YAML.
	Text []byte
}

// Name returns the name of the file.
func (f File) Name() string { return f.Site + ".yaml" }

// ErrNoRules means that there is no enabled rule to convert.
var ErrNoRules = errors.New("no enabled replication rule connects two registries")

// Convert returns a file for each site, headquarters first.
//
// A rule is "replaced" once fanout has taken over its work and disabled it in Harbor. A site below
// headquarters gets no file if all of its rules are replaced. Otherwise its file subscribes to the
// repositories of all its rules, including the replaced rules, so that the site continues to get those
// repositories.
func Convert(harbors []Harbor) ([]File, error) { return ConvertInto("" /* dir */, harbors) }

// ConvertInto is like Convert, for files that will be written to the directory dir. The commands in the files'
// comments refer to that directory.
func ConvertInto(dir string, harbors []Harbor) ([]File, error) {
	t, err := newTree(harbors)
	if err != nil {
		return nil, err
	}

	var files []File
	for _, p := range t.sites() {
		s := t.settingsFor(p)
		s.dir = dir
		if len(s.rules) == 0 && !p.group.isHeadquarters {
			continue
		}
		files = append(files, File{
			Site:     p.name,
			Group:    p.path(),
			Registry: p.url,
			Rules:    s.ruleNames(),
			Notes:    p.notes,
			Text:     s.render(),
		})
	}
	return files, nil
}

// settings contains the values for the configuration file of one site. They are derived from the tree, in
// which a place is a registry, and a link is a Harbor rule that sends images from one place to another.
type settings struct {
	tree  *tree
	place *place
	// dir is the directory to which the file will be written.
	dir string

	// rules are the rules that are still to be replaced, and that send images to the site. At headquarters,
	// they send from the site, or between two registries of headquarters.
	rules []*link
	// replaced are the site's rules whose work fanout has already taken over. At headquarters, they are the
	// replaced rules of all sites.
	replaced []*link

	// patterns select the repositories that the site publishes or subscribes to.
	patterns []pattern
	// tags and renames are the values of subscribe.tags and registry.names.
	tags    []tagRule
	renames []rename.Rule

	// These are the values of publish.deletes, drift.changed and drift.deleted.
	publishDeletes, driftChanged, driftDeleted string
	// speed is the bandwidth limit in units of 1024 bits per second. It is 0 if there is no limit.
	speed int
}

// pattern selects repositories by their names at headquarters.
type pattern struct {
	text string
	// rules are the names of the Harbor rules that need this pattern.
	rules []string
}

func (s *settings) ruleNames() []string {
	names := []string{}
	for _, l := range s.rules {
		names = append(names, l.policy.Name)
	}
	return names
}

// addPattern adds the pattern text, which the named rule selects. If one pattern covers another, only the
// wider pattern is kept, with the rule names of both.
func (s *settings) addPattern(text, rule string) {
	for i, p := range s.patterns {
		if covers(p.text, text) {
			if !slices.Contains(p.rules, rule) {
				s.patterns[i].rules = append(p.rules, rule)
			}
			return
		}
	}

	// The new pattern takes the place of the patterns that it covers, and inherits their rule names.
	ruleNames := []string{rule}
	var kept []pattern
	for _, p := range s.patterns {
		if covers(text, p.text) {
			ruleNames = append(ruleNames, p.rules...)
		} else {
			kept = append(kept, p)
		}
	}
	slices.Sort(ruleNames)
	s.patterns = append(kept, pattern{text, slices.Compact(ruleNames)})
}

// settingsFor derives the settings of the site p from its rules.
func (t *tree) settingsFor(p *place) *settings {
	s := &settings{tree: t, place: p}
	if p.group == t.headquarters {
		s.setPublishing()
		s.setSpeedLimit()
		return s
	}

	// Drift is a tag that somebody has changed or deleted at the site. Only a scheduled rule undoes that: its
	// next run copies a deleted tag again, and overwrites a changed tag if the rule may override.
	s.driftDeleted = "accept"
	s.driftChanged = "accept"
	for _, l := range p.incoming {
		s.addRule(l)
		for _, text := range l.selected {
			s.addPattern(text, l.policy.Name)
		}
		if l.policy.Trigger.Type == harbor.TriggerScheduled {
			s.driftDeleted = "repair"
			if l.policy.Override {
				s.driftChanged = "repair"
			}
		}
	}

	s.selectTags()
	s.setSpeedLimit()
	s.renames = p.renames
	return s
}

// setSpeedLimit sets the bandwidth limit of the site to the highest limit of its incoming rules. If one of the
// rules has no limit, the site gets none.
func (s *settings) setSpeedLimit() {
	unlimitedRule := ""
	for _, l := range s.place.incoming {
		if l.policy.Speed > 0 {
			s.speed = max(s.speed, l.policy.Speed)
		} else {
			unlimitedRule = cmp.Or(unlimitedRule, l.policy.Name)
		}
	}

	if s.speed > 0 && unlimitedRule != "" {
		s.place.addNote("the bandwidth is limited by some rules, and not by %s; a site has one limit, so none is set: see limits.download", unlimitedRule)
		s.speed = 0
	}
}

// addRule adds l to the site's rules or to its replaced rules. If l is still to be replaced and sends to the
// site, addRule also adds a note for each way in which fanout behaves differently.
func (s *settings) addRule(l *link) {
	if l.isReplaced() {
		s.replaced = append(s.replaced, l)
		return
	}

	s.rules = append(s.rules, l)
	if l.to == s.place {
		for _, text := range l.differences() {
			s.place.addNote("%s %s", l.policy.Name, text)
		}
	}
}

// differences is like Differences, but leaves out the tag filters if subscribe.tags will select the same tags.
// That key applies only to images from another group.
func (l *link) differences() []string {
	policy := *l.policy
	_, _, canExpressTags := Tags(l.policy)
	if canExpressTags && l.from.group != l.to.group {
		policy.Filters = slices.DeleteFunc(slices.Clone(policy.Filters), limitsTags)
	}
	return Differences(&policy)
}

// setPublishing fills in the settings of a site at headquarters. The site publishes every repository that a
// rule sends from any registry of headquarters.
func (s *settings) setPublishing() {
	for _, l := range s.tree.headquarters.outgoing() {
		// The site's file lists the rules that send from the site, and all rules within headquarters.
		if l.from == s.place || l.to.group == s.tree.headquarters {
			s.addRule(l)
		}
		// All members of headquarters publish the same repositories.
		for _, text := range l.selected {
			s.addPattern(text, l.policy.Name)
		}
	}

	hasNoTagFilter := func(l *link) bool {
		return !slices.ContainsFunc(l.policy.Filters, func(f harbor.Filter) bool { return f.Type == "tag" })
	}
	if slices.ContainsFunc(slices.Concat(s.rules, s.replaced), hasNoTagFilter) {
		s.place.addNote("Harbor also copies images without a tag; fanout delivers tags, and all that belongs to them")
	}

	// The file of headquarters lists the replaced rules of all sites, and not only those that addRule has
	// collected.
	s.replaced = s.tree.replaced
	s.setPublishDeletes()
}

// setPublishDeletes chooses the value of publish.deletes. fanout deletes everywhere or nowhere, so it
// propagates deletions only if every rule does, including the rules below headquarters.
func (s *settings) setPublishDeletes() {
	links := s.tree.headquarters.outgoing()
	for _, g := range s.tree.groups {
		if !g.isHeadquarters {
			links = append(links, g.outgoing()...)
		}
	}

	var deletingRules, keepingRules []string
	for _, l := range links {
		if l.policy.Deletes() {
			deletingRules = append(deletingRules, l.policy.Name)
		} else {
			keepingRules = append(keepingRules, l.policy.Name)
		}
	}
	if len(keepingRules) == 0 {
		s.publishDeletes = "propagate"
		return
	}

	s.publishDeletes = "ignore"
	if len(deletingRules) > 0 {
		s.place.addNote("what is deleted at headquarters is also deleted by %s, but not by %s; fanout deletes everywhere or nowhere, so the "+
			"file says nowhere: see publish.deletes", strings.Join(deletingRules, ", "), strings.Join(keepingRules, ", "))
	}
}

// outgoing returns the rules that send from the places of g.
func (g *group) outgoing() (links []*link) {
	for _, p := range g.places {
		links = append(links, p.outgoing...)
	}
	return links
}
