package replication

import (
	"fmt"
	"slices"
	"strings"

	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/harbor"
)

// A cutover replaces replication rules of Harbor by fanout, and an undo gives them back to Harbor. This file plans
// both (planCutover and planUndo), without I/O. It uses these terms:
//
//   - A takeover makes sites in shadow mode deliver in place of a rule, which is then "replaced". Its name is
//     RULE@HOST, with the host of the rule's Harbor. Older versions used only RULE.
//   - The cutover note is a remark in the description of a replaced rule. It has the name of the takeover.
//   - A takeover is orphaned if this Harbor has no rule of its name, and foreign if its name has another Harbor's host.
//   - A rule supersedes an orphaned takeover of this Harbor if the rule covers all sites and repositories of the takeover.
//   - Two rules overlap if they send the same repository to the same registry. They must be replaced and given back
//     together, or Harbor and fanout would both write that repository.

// Request names the rules that are replaced or given back together.
type Request struct {
	// Rules are the names of the rules in Harbor.
	Rules []string
	// Sites are the sites to which the rules send. If Sites is empty, they are derived from the destinations
	// of the rules.
	Sites []string
}

// change is the part of a plan for a cutover or an undo that concerns one rule. A cutover starts a takeover,
// under which sites deliver in place of the rule, and an undo ends it.
type change struct {
	harborRule
	// deleted means that the rule no longer exists in Harbor. Only its names, sites and patterns are then
	// known.
	deleted bool
	// affectedSites are the sites that start or stop delivering.
	affectedSites []string
	// takeoversToEnd are the names of the takeovers that the change ends. For a cutover, these are the
	// takeovers that the rule supersedes. For an undo, they are those that deliver in place of the rule.
	takeoversToEnd []string
	// wasDisabled means that a person, not fanout, has disabled the rule. An undo leaves it disabled.
	wasDisabled bool
}

// endsAnyTakeover reports whether the change has a takeover to end. Without one, an undo has nothing to do.
func (c *change) endsAnyTakeover() bool { return len(c.takeoversToEnd) > 0 }

// changes is a plan: a list of changes that are carried out together.
type changes []*change

func (cs changes) rules() (list []harborRule) {
	for _, c := range cs {
		list = append(list, c.harborRule)
	}
	return list
}

// names returns the names of the rules in Harbor, separated by commas.
func (cs changes) names() string { return strings.Join(ruleNames(cs.rules()), ", ") }

// withExistingRules returns the changes whose rules still exist in Harbor.
func (cs changes) withExistingRules() changes {
	return filter(cs, func(c *change) bool { return !c.deleted })
}

// endsTakeover reports whether one of the changes ends a takeover.
func (cs changes) endsTakeover(t takeover) bool {
	return slices.ContainsFunc(cs, func(c *change) bool { return slices.Contains(c.takeoversToEnd, t.name) })
}

// findChanges returns a change for each rule that the request names. For an undo, the rule may have been
// deleted in Harbor.
func (s *state) findChanges(req Request, undo bool) (planned changes, err error) {
	for _, name := range distinct(req.Rules) {
		var c *change
		i := slices.IndexFunc(s.rules, func(rule harborRule) bool { return rule.policy.Name == name })
		if i >= 0 {
			c, err = s.newChange(s.rules[i], req.Sites)
		} else {
			c, err = s.changeForDeletedRule(name, undo)
		}
		if err != nil {
			return nil, err
		}

		c.affectedSites = c.destinationSites
		planned = append(planned, c)
		if len(req.Sites) > 0 && c.destination != planned[0].destination {
			return nil, &advice.Error{
				What:  "--site is for rules that send images to one registry",
				Hint:  "Replace the others with another command.",
				Usage: true,
			}
		}
	}
	return planned, nil
}

// newChange returns the change for a rule that exists in Harbor. If the user has named sites, they replace the
// rule's own sites.
func (s *state) newChange(rule harborRule, sites []string) (*change, error) {
	for _, site := range sites {
		if len(s.fabric.membersNamed([]string{site})) == 0 {
			return nil, &advice.Error{
				What: "there is no site " + site,
				Hint: "A site must join before a rule is replaced there. fanoutctl tree lists all sites.",
			}
		}
	}

	if len(sites) > 0 {
		rule.destinationSites = sites
	}
	return &change{harborRule: rule}, nil
}

// changeForDeletedRule handles a name that no rule in Harbor has. For an undo, it returns the change that ends
// the takeover of that name. For a cutover, or if there is no such takeover, it returns an error that lists
// the existing rules.
func (s *state) changeForDeletedRule(name string, undo bool) (*change, error) {
	hint := "It has no rules."
	if len(s.rules) > 0 {
		hint = "It has: " + strings.Join(ruleNames(s.rules), ", ")
	}

	var otherOrphans []string
	for _, t := range s.orphanedTakeovers() {
		if s.isForeign(t) {
			continue
		}

		displayName := s.displayName(t)
		isRequested := name == displayName || name == t.name
		if !isRequested {
			otherOrphans = append(otherOrphans, displayName)
			continue
		}

		if undo {
			rule := harborRule{
				policy:           &harbor.Policy{Name: name},
				takeoverName:     t.name,
				destinationSites: t.sites,
				patterns:         t.repositories,
			}
			return &change{harborRule: rule, deleted: true}, nil
		}
		if s.hasEffect(t) {
			// A cutover was requested, but the rule is deleted and only its takeover is left.
			hint += "\nfanout still delivers in place of " + name + ". To end that, use --undo."
		}
	}

	if undo && len(otherOrphans) > 0 {
		hint += "\nfanout also delivers in place of rules that it does not have: " + shortList(otherOrphans)
	}
	return nil, &advice.Error{What: fmt.Sprintf("%s has no replication rule %q", s.url, name), Hint: hint}
}

// planCutover returns the changes that replace the requested rules. Its error explains why they can't be
// replaced.
func (s *state) planCutover(req Request) (changes, error) {
	const undo = false
	planned, err := s.findChanges(req, undo)
	if err != nil {
		return nil, err
	}

	for _, c := range planned {
		if len(c.destinationSites) == 0 {
			return nil, &advice.Error{
				What: fmt.Sprintf("%s sends images to %s, and no site has this registry", c.policy.Name, c.destination),
				Hint: "Name the site with --site. fanoutctl tree --wide shows the registries.",
			}
		}

		if others := s.unplannedOverlaps(planned, c.harborRule, harborRule.isEnabled); len(others) > 0 {
			return nil, &advice.Error{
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
func (s *state) checkSameDelivery(list []harborRule, facts deliveryFacts) error {
	var refusals []string
	for _, rule := range list {
		if notes := s.review(rule, facts).notes; len(notes) > 0 {
			refusals = append(refusals,
				"fanout would not do the same as "+rule.policy.Name+":\n  - "+strings.Join(notes, "\n  - "))
		}
	}

	if len(refusals) == 0 {
		return nil
	}
	return &advice.Error{What: strings.Join(refusals, "\n"), Hint: "Nothing was changed. To continue anyway, use --yes."}
}

// planUndo returns the changes that give the requested rules back to Harbor. Its error explains why they can't
// be given back. A change with an empty takeoversToEnd has nothing to do.
func (s *state) planUndo(req Request) (changes, error) {
	const undo = true
	planned, err := s.findChanges(req, undo)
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

	// An enabled rule that was never replaced has no takeover of its own. But other takeovers of this Harbor
	// may deliver its images, so end those.
	for _, c := range planned {
		if !c.endsAnyTakeover() && c.isEnabled() {
			for _, t := range s.overlappingTakeovers(c.harborRule) {
				if !s.isForeign(t) {
					c.takeoversToEnd = append(c.takeoversToEnd, t.name)
				}
			}
		}
	}

	if err := s.checkSitesCanStop(planned); err != nil {
		return nil, err
	}
	return planned, nil
}

// checkSitesCanStop returns an error if an undo affects a site that has left shadow mode. That site would
// continue to deliver after its takeover ends.
func (s *state) checkSitesCanStop(planned changes) error {
	for _, m := range s.fabric.members {
		if inShadowMode(m) {
			continue
		}
		for _, c := range planned.withExistingRules() {
			if c.endsAnyTakeover() && slices.Contains(c.affectedSites, m.Site) {
				return &advice.Error{
					What: m.Site + " is not in shadow mode, and would deliver beside Harbor",
					Hint: `Set "mode: shadow" in its configuration, restart its agent, and run the command again.`,
				}
			}
		}
	}
	return nil
}

// takeoversFor returns the names of the takeovers for the rule of c, and the sites that they affect. It
// combines Harbor's cutover note, the known takeovers and the reports of the sites, so it also finds the
// takeover of an unfinished cutover.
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
	return distinct(names), distinct(append(sites, c.destinationSites...))
}

// takeoversReportedBy returns the names of the takeovers for the rule that a site reports.
func (c *change) takeoversReportedBy(m member) []string {
	return filter(m.takeovers, func(name string) bool {
		if name == c.takeoverName {
			return true
		}
		// A name without a host may belong to a rule of another Harbor, so it only counts at this rule's sites.
		return name == c.policy.Name && slices.Contains(c.affectedSites, m.Site)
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

	// The rule is disabled and has no cutover note. If the rule was created after the takeover of its name, the
	// cutover behind that takeover can't have disabled it.
	predatesRule := func(t takeover) bool {
		return t.isNamedAfter(c.harborRule) && !t.changedAt.IsZero() && c.policy.Created.After(t.changedAt)
	}
	if slices.ContainsFunc(s.takeovers, predatesRule) {
		return true
	}

	// A cutover has disabled the rule only if some site delivers in its place.
	delivers := func(m member) bool { return len(c.takeoversReportedBy(m)) > 0 }
	return !slices.ContainsFunc(s.fabric.members, delivers)
}

// checkUndoIsComplete returns an error if the planned undo omits a rule or a takeover of this Harbor that
// overlaps with c's rule. fanout would then continue to deliver some images that Harbor sends again.
func (s *state) checkUndoIsComplete(planned changes, c *change) error {
	hasNothingToDo := !c.endsAnyTakeover() && !c.isEnabled()
	if c.deleted || hasNothingToDo {
		return nil
	}

	replacedRules := s.unplannedOverlaps(planned, c.harborRule, s.isReplaced)
	names := ruleNames(replacedRules)
	var takeoverNames []string
	for _, t := range s.overlappingTakeovers(c.harborRule) {
		name := s.displayName(t)
		if !planned.endsTakeover(t) && !s.isForeign(t) && !slices.Contains(names, name) {
			takeoverNames = append(takeoverNames, name)
		}
	}
	names = append(names, takeoverNames...)

	if len(names) == 0 {
		return nil
	}
	return &advice.Error{
		What: fmt.Sprintf("fanout has also replaced %s, which sends repositories of %s to the same place",
			strings.Join(names, ", "), c.policy.Name),
		Hint: "Harbor and fanout would both deliver them. Undo them together: " +
			s.commandFor(s.overlapClosure(planned, replacedRules, s.isReplaced), takeoverNames...) + " --undo",
	}
}

// checkForeignTakeovers returns an error if fanout still delivers images of the planned rules in place of
// rules of other Harbors. This command can't give those rules back, because only their own Harbors can enable
// them.
func (s *state) checkForeignTakeovers(planned changes) error {
	var names, commands []string
	for _, c := range planned {
		for _, t := range s.overlappingTakeovers(c.harborRule) {
			// Skip the takeovers that the plan ends. Such a takeover looks foreign if its cutover used another
			// address of this Harbor.
			if s.isForeign(t) && !planned.endsTakeover(t) && !slices.Contains(names, t.name) {
				names = append(names, t.name)
				commands = append(commands, s.undoCommand(t))
			}
		}
	}

	if len(names) == 0 {
		return nil
	}
	return &advice.Error{
		What: "fanout still delivers these images in place of rules of other Harbors: " + strings.Join(names, ", ") +
			"; disabled until that ends: " + planned.names(),
		Hint: "Give them back, too, and then run this command again:\n  " +
			strings.Join(append(commands, s.commandFor(planned.rules())+" --undo"), "\n  "),
	}
}

// unplannedOverlaps returns the rules that overlap with the given rule, satisfy match, and are not part of the
// plan.
func (s *state) unplannedOverlaps(planned changes, rule harborRule, match func(harborRule) bool) []harborRule {
	plannedRules := planned.rules()
	return s.overlappingRules(rule, func(other harborRule) bool {
		return !slices.ContainsFunc(plannedRules, other.isSameRule) && match(other)
	})
}

// overlapClosure returns all rules that must be handled together. overlapping has unplanned rules that overlap
// with the plan. The result has the planned rules, then overlapping, and then the rules that overlap with those,
// directly or indirectly. Only rules that satisfy match are added in the last step.
func (s *state) overlapClosure(planned changes, overlapping []harborRule, match func(harborRule) bool) []harborRule {
	list := append(planned.rules(), overlapping...)
	isNewMatch := func(rule harborRule) bool { return !slices.ContainsFunc(list, rule.isSameRule) && match(rule) }

	// The loop skips the planned rules. The list grows during the loop, so the added rules are visited, too.
	for i := len(planned); i < len(list); i++ {
		found := s.overlappingRules(list[i], isNewMatch)
		list = append(list, found...)
	}
	return list
}

// commandFor returns the cutover command for the listed rules of this Harbor, and for additional takeovers.
func (s *state) commandFor(list []harborRule, takeoverNames ...string) string {
	names := append(ruleNames(list), takeoverNames...)
	return cutoverCommand(strings.Join(names, " "), s.url)
}

// undoCommand returns the command that ends the takeover of another Harbor's rule. The name of t must have the
// form RULE@HOST.
func (s *state) undoCommand(t takeover) string {
	at := strings.LastIndexByte(t.name, '@')
	name := t.name[:at]
	host := t.name[at+1:]

	// The name of the takeover contains only the host. Take the scheme from a site with that registry, if
	// there is one.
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
