// Package rules converts the replication rules of Harbor into the configuration of a fabric that does the same. It is
// pure.
//
// The registries that rules connect become sites, and the rules between them the tree: see tree.go. What a rule selects
// becomes subscriptions, and its namespaces become names: see names.go. What fanout does differently is named in the
// files, beside what to do about it.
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
	// ExternalURL is the address that it gives to its users, and Registries are all that it knows, also without a rule.
	// They give sites their names; empty: not known.
	ExternalURL string
	Registries  []harbor.Registry
	// Repositories of this Harbor, so that those with unusual names get the same name as before; nil: not known.
	Repositories []string
}

// File is the configuration of one site, without the addresses and certificates that the site gets when it joins.
type File struct {
	Site, Group string
	// Registry is the address of the site's registry.
	Registry string
	// Rules are the names of the rules to replace that send images to the site or, at headquarters, from it.
	Rules []string
	// Notes name what has no equivalent, and what to do.
	Notes []string
	Text  []byte
}

// Name returns the name of the file.
func (f File) Name() string { return f.Site + ".yaml" }

// ErrNoRules means that there is no enabled rule to convert.
var ErrNoRules = errors.New("no enabled replication rule connects two registries")

// Convert returns a file for each site, headquarters first. A site below it needs none if fanout has replaced all of its
// rules. Else its file also subscribes to what replaced rules sent, so that the site goes on to get that.
func Convert(harbors []Harbor) ([]File, error) { return ConvertInto("", harbors) }

// ConvertInto is Convert for files that are written to a directory: their commands name it.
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

// settings is what one site needs.
type settings struct {
	tree  *tree
	place *place
	dir   string // of the file
	// rules that send images to the site or, at headquarters, from it.
	rules []*link
	// replaced are such rules that fanout has replaced already or, at headquarters, all of these.
	replaced []*link
	// patterns are the repositories that are published or subscribed to, each with its rule.
	patterns []pattern
	tags     []tagRule
	renames  []rename.Rule
	// publishDeletes, driftChanged and driftDeleted are the values of publish.deletes and drift.
	publishDeletes, driftChanged, driftDeleted string
	// speed in units of 1024 bits per second; 0: no limit.
	speed int
}

// pattern selects repositories by their names at headquarters.
type pattern struct {
	text  string
	rules []string
}

func (s *settings) ruleNames() []string {
	names := []string{}
	for _, l := range s.rules {
		names = append(names, l.policy.Name)
	}
	return names
}

// addPattern adds what a rule selects. A pattern that another one covers is left out.
func (s *settings) addPattern(text, rule string) {
	rules := []string{rule}
	for i, p := range s.patterns {
		if covers(p.text, text) {
			if !slices.Contains(p.rules, rule) {
				s.patterns[i].rules = append(p.rules, rule)
			}
			return
		}
	}
	s.patterns = slices.DeleteFunc(s.patterns, func(p pattern) bool {
		if !covers(text, p.text) {
			return false
		}
		rules = append(rules, p.rules...)
		return true
	})
	slices.Sort(rules)
	s.patterns = append(s.patterns, pattern{text, slices.Compact(rules)})
}

// settingsFor collects what the rules of a site mean for it.
func (t *tree) settingsFor(p *place) *settings {
	s := &settings{tree: t, place: p}
	if p.group == t.headquarters {
		s.setPublishing()
		s.setSpeedLimit()
		return s
	}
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

// setSpeedLimit sets the bandwidth of a site: the highest that its rules have.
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

// addRule adds a rule, with what fanout does otherwise.
func (s *settings) addRule(l *link) {
	if l.isReplaced() {
		s.replaced = append(s.replaced, l)
		return
	}
	s.rules = append(s.rules, l)
	if l.to == s.place {
		policy := *l.policy
		if _, _, ok := Tags(l.policy); ok && l.from.group != l.to.group {
			policy.Filters = slices.DeleteFunc(slices.Clone(policy.Filters), limitsTags) // they are in subscribe.tags
		}
		for _, text := range Differences(&policy) {
			s.place.addNote("%s %s", l.policy.Name, text)
		}
	}
}

// setPublishing sets what headquarters publishes: all that its rules send to others.
func (s *settings) setPublishing() {
	p := s.place
	var deleting, keeping []string
	classifyDeletion := func(l *link) {
		if l.policy.Deletes() {
			deleting = append(deleting, l.policy.Name)
		} else {
			keeping = append(keeping, l.policy.Name)
		}
	}
	for _, sender := range s.tree.headquarters.places {
		for _, l := range sender.outgoing {
			if sender == p || l.to.group == s.tree.headquarters {
				s.addRule(l)
			}
			for _, text := range l.selected { // all members publish the same
				s.addPattern(text, l.policy.Name)
			}
			classifyDeletion(l)
		}
	}
	for _, g := range s.tree.groups { // those of lower tiers pass deletions on, or not
		for _, sender := range g.places {
			for _, l := range sender.outgoing {
				if !g.isHeadquarters {
					classifyDeletion(l)
				}
			}
		}
	}
	if slices.ContainsFunc(slices.Concat(s.rules, s.replaced), func(l *link) bool {
		return !slices.ContainsFunc(l.policy.Filters, func(f harbor.Filter) bool { return f.Type == "tag" })
	}) {
		p.addNote("Harbor also copies images without a tag; fanout delivers tags, and all that belongs to them")
	}
	s.replaced = s.tree.replaced
	s.publishDeletes = "ignore"
	switch {
	case len(keeping) == 0:
		s.publishDeletes = "propagate"
	case len(deleting) > 0:
		p.addNote("what is deleted at headquarters is also deleted by %s, but not by %s; fanout deletes everywhere or nowhere, so the "+
			"file says nowhere: see publish.deletes", strings.Join(deleting, ", "), strings.Join(keeping, ", "))
	}
}
