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

// findChanges returns a change for each rule that the request names.
func (s *state) findChanges(req Request, undo bool) (planned changes, _ error) {
	for _, name := range distinct(req.Rules) {
		c, err := s.findChange(name, req.Sites, undo)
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

// findChange returns the change for the rule with the given name. Only an undo accepts a rule that was deleted in
// Harbor.
func (s *state) findChange(name string, sites []string, undo bool) (*change, error) {
	for _, rule := range s.rules {
		if rule.policy.Name == name {
			return s.newChange(rule, sites)
		}
	}
	if undo {
		return s.changeForDeletedRule(name)
	}

	// The rule may have been deleted after its cutover, so that only its takeover is left.
	extraHint := ""
	for _, t := range s.localOrphans() {
		if s.isCalled(t, name) && s.hasEffect(t) {
			extraHint += "\nfanout still delivers in place of " + name + ". To end that, use --undo."
		}
	}
	return nil, s.unknownRuleError(name, extraHint)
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

// changeForDeletedRule returns the change that ends the orphaned takeover with the given name.
func (s *state) changeForDeletedRule(name string) (*change, error) {
	var otherOrphans []string
	for _, t := range s.localOrphans() {
		if s.isCalled(t, name) {
			rule := harborRule{
				policy:           &harbor.Policy{Name: name},
				takeoverName:     t.name,
				destinationSites: t.sites,
				patterns:         t.repositories,
			}
			return &change{harborRule: rule, deleted: true}, nil
		}
		otherOrphans = append(otherOrphans, s.displayName(t))
	}

	extraHint := ""
	if len(otherOrphans) > 0 {
		extraHint = "\nfanout also delivers in place of rules that it does not have: " + shortList(otherOrphans)
	}
	return nil, s.unknownRuleError(name, extraHint)
}

// localOrphans returns the orphaned takeovers that are not foreign.
func (s *state) localOrphans() []takeover {
	return filter(s.orphanedTakeovers(), func(t takeover) bool { return !s.isForeign(t) })
}

// isCalled reports whether a name from the user means the takeover. The user may leave out this Harbor's host.
func (s *state) isCalled(t takeover, name string) bool {
	return name == s.displayName(t) || name == t.name
}

// unknownRuleError returns the error for a name that no rule has. Its hint lists the rules, followed by extraHint.
func (s *state) unknownRuleError(name, extraHint string) error {
	hint := "It has no rules."
	if len(s.rules) > 0 {
		hint = "It has: " + strings.Join(ruleNames(s.rules), ", ")
	}
	return &advice.Error{What: fmt.Sprintf("%s has no replication rule %q", s.url, name), Hint: hint + extraHint}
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

		if err := s.checkCutoverIsComplete(planned, c); err != nil {
			return nil, err
		}

		for _, t := range s.supersededTakeovers(c.harborRule) {
			c.takeoversToEnd = append(c.takeoversToEnd, t.name)
		}
		c.wasDisabled = s.wasDisabledByPerson(c)
	}
	return planned, nil
}

// checkCutoverIsComplete returns an error if the planned cutover omits an enabled rule that overlaps with c's rule.
func (s *state) checkCutoverIsComplete(planned changes, c *change) error {
	isEnabled := func(rule harborRule) bool { return rule.isEnabled() }
	omitted := s.unplannedOverlaps(planned, c.harborRule, isEnabled)
	if len(omitted) == 0 {
		return nil
	}

	allRules := s.overlapClosure(planned, omitted, isEnabled)
	return &advice.Error{
		What: fmt.Sprintf("%s also sends repositories of %s to %s",
			strings.Join(ruleNames(omitted), ", "), c.policy.Name, c.destination),
		Hint: "Harbor would still put older images there. Replace them together: " + s.commandFor(allRules),
	}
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
	// This check needs the takeovers of all changes, so it has a loop of its own.
	for _, c := range planned {
		if err := s.checkUndoIsComplete(planned, c); err != nil {
			return nil, err
		}
	}

	// An enabled rule that was never replaced has no takeover of its own. But other takeovers of this Harbor
	// may deliver its images, so end those.
	for _, c := range planned {
		if c.isEnabled() && !c.endsAnyTakeover() {
			for _, t := range s.localOverlaps(c.harborRule) {
				c.takeoversToEnd = append(c.takeoversToEnd, t.name)
			}
		}
	}

	if err := s.checkSitesCanStop(planned); err != nil {
		return nil, err
	}
	return planned, nil
}

// localOverlaps returns the takeovers that deliver images of the rule to its sites, and are not foreign.
func (s *state) localOverlaps(rule harborRule) []takeover {
	return filter(s.overlappingTakeovers(rule), func(t takeover) bool { return !s.isForeign(t) })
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

	// The rule is disabled and has no cutover note. Either a person has disabled it, or a cutover has, and somebody
	// has removed the note since.
	for _, t := range s.takeovers {
		isOlderThanRule := !t.changedAt.IsZero() && t.changedAt.Before(c.policy.Created)
		if t.isNamedAfter(c.harborRule) && isOlderThanRule {
			return true // that cutover has replaced an earlier rule of the same name
		}
	}
	for _, m := range s.fabric.members {
		if len(c.takeoversReportedBy(m)) > 0 {
			return false // a site delivers in place of the rule, so there was a cutover
		}
	}
	return true
}

// checkUndoIsComplete returns an error if the planned undo omits a rule or a takeover of this Harbor that
// overlaps with c's rule. fanout would then continue to deliver some images that Harbor sends again.
func (s *state) checkUndoIsComplete(planned changes, c *change) error {
	hasNothingToDo := !c.endsAnyTakeover() && !c.isEnabled()
	if c.deleted || hasNothingToDo {
		return nil // the undo does not make this rule send
	}

	omittedRules := s.unplannedOverlaps(planned, c.harborRule, s.isReplaced)
	omittedRuleNames := ruleNames(omittedRules)

	// A takeover is listed only if none of those rules stands for it.
	var omittedTakeovers []string
	for _, t := range s.localOverlaps(c.harborRule) {
		name := s.displayName(t)
		if !planned.endsTakeover(t) && !slices.Contains(omittedRuleNames, name) {
			omittedTakeovers = append(omittedTakeovers, name)
		}
	}

	omitted := slices.Concat(omittedRuleNames, omittedTakeovers)
	if len(omitted) == 0 {
		return nil
	}
	allRules := s.overlapClosure(planned, omittedRules, s.isReplaced)
	return &advice.Error{
		What: fmt.Sprintf("fanout has also replaced %s, which sends repositories of %s to the same place",
			strings.Join(omitted, ", "), c.policy.Name),
		Hint: "Harbor and fanout would both deliver them. Undo them together: " +
			s.commandFor(allRules, omittedTakeovers...) + " --undo",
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

// overlapClosure returns all rules that must be handled together: the planned rules, the omitted rules that
// overlap with them, and each further rule that satisfies match and overlaps with an omitted one, directly or
// indirectly.
func (s *state) overlapClosure(planned changes, omitted []harborRule, match func(harborRule) bool) []harborRule {
	all := append(planned.rules(), omitted...)
	queue := slices.Clone(omitted) // the rules whose overlaps are still to be added
	for len(queue) > 0 {
		rule := queue[0]
		queue = queue[1:]

		for _, other := range s.overlappingRules(rule, match) {
			if !slices.ContainsFunc(all, other.isSameRule) {
				all = append(all, other)
				queue = append(queue, other)
			}
		}
	}
	return all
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
