package replication

import (
	"fmt"
	"slices"
	"strings"

	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/harbor"
)

// Request names the rules that are replaced or given back together.
type Request struct {
	Rules []string
	// Sites are those to which the rules send. Without any, they follow from the rules' destination.
	Sites []string
}

// change is what a cutover or an undo does about one rule.
type change struct {
	harborRule
	// deleted means that Harbor does not have the rule. Only its names, sites and patterns are known.
	deleted bool
	// affectedSites are the sites that begin or stop to deliver.
	affectedSites []string
	// takeoversToEnd are the takeovers that end.
	takeoversToEnd []string
	// wasDisabled means that a person, not fanout, has disabled the rule. An undo leaves it disabled.
	wasDisabled bool
}

// changes are carried out together.
type changes []*change

func (cs changes) rules() (list []harborRule) {
	for _, c := range cs {
		list = append(list, c.harborRule)
	}
	return list
}

// names lists the rules as Harbor names them.
func (cs changes) names() string { return strings.Join(ruleNames(cs.rules()), ", ") }

// inHarbor returns the changes whose rules Harbor has.
func (cs changes) inHarbor() changes { return filter(cs, func(c *change) bool { return !c.deleted }) }

// endsTakeover reports whether one of the changes ends a takeover.
func (cs changes) endsTakeover(t takeover) bool {
	return slices.ContainsFunc(cs, func(c *change) bool { return slices.Contains(c.takeoversToEnd, t.name) })
}

// findChanges returns a change for each rule of a request. For an undo, Harbor need not have the rule.
func (s *state) findChanges(req Request, undo bool) (planned changes, err error) {
	for _, name := range distinct(req.Rules) {
		var c *change
		if i := slices.IndexFunc(s.rules, func(x harborRule) bool { return x.policy.Name == name }); i >= 0 {
			c, err = s.newChange(s.rules[i], req.Sites)
		} else {
			c, err = s.changeForDeletedRule(name, undo)
		}
		if err != nil {
			return nil, err
		}
		c.affectedSites = c.sites
		planned = append(planned, c)
		if len(req.Sites) > 0 && c.destination != planned[0].destination {
			return nil, &advice.Problem{
				What:  "--site is for rules that send images to one registry",
				Hint:  "Replace the others with another command.",
				Usage: true,
			}
		}
	}
	return planned, nil
}

// newChange returns the change of a rule at the sites that a person has named, or else at its own.
func (s *state) newChange(rule harborRule, sites []string) (*change, error) {
	for _, site := range sites {
		if len(s.fabric.membersNamed([]string{site})) == 0 {
			return nil, &advice.Problem{
				What: "there is no site " + site,
				Hint: "A site must join before a rule is replaced there. fanoutctl tree lists all sites.",
			}
		}
	}
	if len(sites) > 0 {
		rule.sites = sites
	}
	return &change{harborRule: rule}, nil
}

// changeForDeletedRule returns the change that ends a takeover whose rule Harbor does not have.
func (s *state) changeForDeletedRule(name string, undo bool) (*change, error) {
	hint := "It has no rules."
	if len(s.rules) > 0 {
		hint = "It has: " + strings.Join(ruleNames(s.rules), ", ")
	}
	var otherOrphans []string
	for _, t := range s.orphanedTakeovers() {
		switch title := s.displayName(t); {
		case s.isForeign(t):
		case name != title && name != t.name:
			otherOrphans = append(otherOrphans, title)
		case undo:
			rule := harborRule{policy: &harbor.Policy{Name: name}, takeoverName: t.name, sites: t.sites, patterns: t.repositories}
			return &change{harborRule: rule, deleted: true}, nil
		case s.hasEffect(t):
			hint += "\nfanout still delivers in place of " + name + ". To end that, use --undo."
		}
	}
	if undo && len(otherOrphans) > 0 {
		hint += "\nfanout also delivers in place of rules that it does not have: " + shortList(otherOrphans)
	}
	return nil, &advice.Problem{What: fmt.Sprintf("%s has no replication rule %q", s.url, name), Hint: hint}
}

// planCutover returns the changes that replace some rules, or why they can't be replaced.
func (s *state) planCutover(req Request) (changes, error) {
	planned, err := s.findChanges(req, false)
	if err != nil {
		return nil, err
	}
	for _, c := range planned {
		if len(c.sites) == 0 {
			return nil, &advice.Problem{
				What: fmt.Sprintf("%s sends images to %s, and no site has this registry", c.policy.Name, c.destination),
				Hint: "Name the site with --site. fanoutctl tree --wide shows the registries.",
			}
		}
		if others := s.unplannedOverlaps(planned, c.harborRule, harborRule.isEnabled); len(others) > 0 {
			return nil, &advice.Problem{
				What: fmt.Sprintf("%s also sends repositories of %s to %s",
					strings.Join(ruleNames(others), ", "), c.policy.Name, c.destination),
				Hint: "Harbor would still put older images there. Replace them together: " +
					s.commandFor(s.overlapClosure(planned, others, harborRule.isEnabled)),
			}
		}
		for _, t := range s.supersededTakeovers(c.harborRule) {
			c.takeoversToEnd = append(c.takeoversToEnd, t.name)
		}
		c.wasDisabled = s.wasDisabledByPerson(c)
	}
	return planned, nil
}

// checkSameDelivery returns an error if fanout would deliver more or less than the rules.
func (s *state) checkSameDelivery(list []harborRule, sup supply) error {
	var refusals []string
	for _, rule := range list {
		if notes := s.review(rule, sup).notes; len(notes) > 0 {
			refusals = append(refusals,
				"fanout would not do the same as "+rule.policy.Name+":\n  - "+strings.Join(notes, "\n  - "))
		}
	}
	if len(refusals) == 0 {
		return nil
	}
	return &advice.Problem{What: strings.Join(refusals, "\n"), Hint: "Nothing was changed. To continue anyway, use --yes."}
}

// planUndo returns the changes that give some rules back, or why they can't be given back. A change without
// takeovers to end has nothing to do.
func (s *state) planUndo(req Request) (changes, error) {
	planned, err := s.findChanges(req, true)
	if err != nil {
		return nil, err
	}
	for _, c := range planned {
		c.takeoversToEnd, c.affectedSites = s.takeoversFor(c)
		c.wasDisabled = s.wasDisabledByPerson(c)
	}
	for _, c := range planned {
		if err := s.checkUndoIsComplete(planned, c); err != nil {
			return nil, err
		}
	}
	for _, c := range planned {
		if len(c.takeoversToEnd) == 0 && c.isEnabled() { // the takeovers of the other rules may deliver its images
			for _, t := range s.overlappingTakeovers(c.harborRule) {
				if !s.isForeign(t) {
					c.takeoversToEnd = append(c.takeoversToEnd, t.name)
				}
			}
		}
	}
	for _, m := range s.fabric.members {
		stops := func(c *change) bool { return len(c.takeoversToEnd) > 0 && slices.Contains(c.affectedSites, m.Site) }
		if !inShadowMode(m) && slices.ContainsFunc(planned.inHarbor(), stops) {
			return nil, &advice.Problem{
				What: m.Site + " is not in shadow mode, and would deliver beside Harbor",
				Hint: `Set "mode: shadow" in its configuration, restart its agent, and run the command again.`,
			}
		}
	}
	return planned, nil
}

// takeoversFor returns the names under which fanout has replaced a rule, or was about to, and at which sites.
func (s *state) takeoversFor(c *change) (names, sites []string) {
	if c.hasCutoverNote() {
		names = []string{c.takeoverName}
	}
	found := filter(s.takeovers, func(t takeover) bool { return t.name == c.takeoverName })
	if !c.deleted {
		found = append(found, s.supersededTakeovers(c.harborRule)...)
	}
	for _, t := range found {
		names = append(names, t.name)
		sites = append(sites, t.sites...)
	}
	for _, m := range s.fabric.members {
		if reported := c.takeoversReportedBy(m); len(reported) > 0 {
			names = append(names, reported...)
			sites = append(sites, m.Site)
		}
	}
	return distinct(names), distinct(append(sites, c.sites...))
}

// takeoversReportedBy returns the takeovers for the rule that a site reports. A name without a host may be that of
// another Harbor's rule, so it only counts at the rule's own sites.
func (c *change) takeoversReportedBy(m member) []string {
	return filter(m.takeovers, func(name string) bool {
		return name == c.takeoverName || name == c.policy.Name && slices.Contains(c.affectedSites, m.Site)
	})
}

// wasDisabledByPerson reports whether somebody had disabled a rule before fanout replaced it, and nobody has
// enabled it since.
func (s *state) wasDisabledByPerson(c *change) bool {
	switch {
	case c.isEnabled():
		return false
	case c.hasCutoverNote():
		return c.policy.DisabledBefore()
	}
	// Without a note, fanout has disabled the rule if sites deliver in its place, and it was not created again.
	predatesRule := func(t takeover) bool {
		return t.isNamedAfter(c.harborRule) && !t.changedAt.IsZero() && c.policy.Created.After(t.changedAt)
	}
	delivers := func(m member) bool { return len(c.takeoversReportedBy(m)) > 0 }
	return slices.ContainsFunc(s.takeovers, predatesRule) || !slices.ContainsFunc(s.fabric.members, delivers)
}

// checkUndoIsComplete returns an error if fanout would still deliver images of a rule after the undo, in place of
// other rules of this Harbor.
func (s *state) checkUndoIsComplete(planned changes, c *change) error {
	if c.deleted || len(c.takeoversToEnd) == 0 && !c.isEnabled() {
		return nil
	}
	others := s.unplannedOverlaps(planned, c.harborRule, s.isReplaced)
	names := ruleNames(others)
	var takeoverNames []string
	for _, t := range s.overlappingTakeovers(c.harborRule) {
		if name := s.displayName(t); !planned.endsTakeover(t) && !s.isForeign(t) && !slices.Contains(names, name) {
			takeoverNames = append(takeoverNames, name)
		}
	}
	names = append(names, takeoverNames...)
	if len(names) == 0 {
		return nil
	}
	return &advice.Problem{
		What: fmt.Sprintf("fanout has also replaced %s, which sends repositories of %s to the same place",
			strings.Join(names, ", "), c.policy.Name),
		Hint: "Harbor and fanout would both deliver them. Undo them together: " +
			s.commandFor(s.overlapClosure(planned, others, s.isReplaced), takeoverNames...) + " --undo",
	}
}

// checkForeignTakeovers returns an error if fanout still delivers images of the rules in place of other Harbors' rules.
// Only those Harbors can enable them.
func (s *state) checkForeignTakeovers(planned changes) error {
	var names, commands []string
	for _, c := range planned {
		for _, t := range s.overlappingTakeovers(c.harborRule) {
			// A takeover also looks foreign if it was made by another address of this Harbor.
			if s.isForeign(t) && !planned.endsTakeover(t) && !slices.Contains(names, t.name) {
				names, commands = append(names, t.name), append(commands, s.undoCommand(t))
			}
		}
	}
	if len(names) == 0 {
		return nil
	}
	return &advice.Problem{
		What: "fanout still delivers these images in place of rules of other Harbors: " + strings.Join(names, ", ") +
			"; disabled until that ends: " + planned.names(),
		Hint: "Give them back, too, and then run this command again:\n  " +
			strings.Join(append(commands, s.commandFor(planned.rules())+" --undo"), "\n  "),
	}
}

// unplannedOverlaps returns the rules beside those of the changes that match and overlap with a rule.
func (s *state) unplannedOverlaps(planned changes, rule harborRule, match func(harborRule) bool) []harborRule {
	named := planned.rules()
	return s.overlappingRules(rule, func(other harborRule) bool { return !slices.ContainsFunc(named, other.isSameRule) && match(other) })
}

// overlapClosure returns the rules of the changes, some others, and all that match and overlap with one of the others.
func (s *state) overlapClosure(planned changes, others []harborRule, match func(harborRule) bool) []harborRule {
	list := append(planned.rules(), others...)
	for i := len(planned); i < len(list); i++ { // the list grows
		list = append(list, s.overlappingRules(list[i], func(rule harborRule) bool {
			return !slices.ContainsFunc(list, rule.isSameRule) && match(rule)
		})...)
	}
	return list
}

// commandFor returns the command that replaces some rules of this Harbor, and takeovers with further names.
func (s *state) commandFor(list []harborRule, takeoverNames ...string) string {
	return cutoverCommand(strings.Join(append(ruleNames(list), takeoverNames...), " "), s.url)
}

// undoCommand returns the command that ends the takeover of another Harbor's rule.
func (s *state) undoCommand(t takeover) string {
	at := strings.LastIndexByte(t.name, '@')
	name := t.name[:at]
	host := t.name[at+1:]
	url := "https://" + host
	for _, m := range s.fabric.members {
		if address := cleanURL(m.Registry); strings.HasSuffix(address, "://"+host) {
			url = address
		}
	}
	return cutoverCommand(phrase.ShellQuote(name), url) + " --undo"
}

func cutoverCommand(names, url string) string {
	return "fanoutctl harbor cutover " + names + " --url " + url
}
