package replication

import (
	"slices"

	"github.com/fanout-io/fanout/internal/names/rename"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/harbor"
	"github.com/fanout-io/fanout/pkg/harbor/rules"
	"github.com/fanout-io/fanout/pkg/view"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// state is a snapshot of Harbor and the fabric from the start of an operation. It never changes.
type state struct {
	url   string // the address of Harbor
	rules []harborRule

	fabric fabric
	// access is the table of headquarters with the grants and the takeovers.
	access       *catalogv1.Access
	takeovers    []takeover    // the takeovers for the rules of all Harbors
	images       []catalog.Ref // the images in the catalog of headquarters
	repositories []string      // the repositories of these images, sorted
}

func newState(url string, policies []harbor.Policy, f fabric, images []catalog.Ref, access *catalogv1.Access) *state {
	s := &state{url: url, fabric: f, access: access, images: images, takeovers: takeoversOf(access, f.members)}
	for _, ref := range images {
		s.repositories = append(s.repositories, ref.Repository)
	}
	s.repositories = distinct(s.repositories)

	for i := range policies {
		s.rules = append(s.rules, s.ruleOf(&policies[i]))
	}
	return s
}

// harborRule is a replication rule of Harbor, together with the sites at its two ends and the repositories
// that it selects. A rule either pushes from this Harbor to another registry, or pulls from another registry
// into this Harbor.
//
// A repository can have three names: at headquarters, in the sending registry, and at the destination. The
// embedded Selection translates between them. Selection.Repository takes a name at headquarters, and reports
// whether the rule sends that repository. Selection.Tag does the same for a tag.
type harborRule struct {
	*rules.Selection
	policy *harbor.Policy
	// A takeover is an entry at headquarters that makes sites deliver in place of a rule. takeoverName is the
	// name of this rule's takeover, which need not exist yet.
	takeoverName string

	sourceSites      []string // the sites of the sending registry
	destination      string   // the address of the receiving registry
	destinationSites []string // the sites of the receiving registry

	selectedRepositories []string        // the repositories of headquarters that the rule sends
	destinationNames     map[string]bool // the names of these repositories at the destination

	// The following fields are the results of Selection.Patterns.

	patterns               []string // the patterns of the repositories that fanout delivers in place of the rule
	extraRepositories      []string // repositories that the patterns select although the rule does not
	individualRepositories []string // repositories that are listed by name, because no pattern describes them
}

// ruleOf relates a rule of Harbor to the fabric. The takeovers and repositories of s must already be set.
func (s *state) ruleOf(policy *harbor.Policy) harborRule {
	source, destination := s.registriesOf(policy)
	rule := harborRule{
		policy:           policy,
		takeoverName:     s.takeoverName(policy),
		sourceSites:      s.fabric.sitesAt(source),
		destination:      cleanURL(destination.URL),
		destinationSites: s.fabric.sitesAt(destination),
	}

	// If no site has the destination's address, the user may have named the sites in an earlier cutover. The
	// rule's takeover has them.
	if t, ok := s.findTakeover(rule.takeoverName); ok && len(rule.destinationSites) == 0 {
		rule.destinationSites = t.sites
	}

	// The rule's filters use the names in the sending registry. Its sites share it, so the first one tells how
	// those names differ from the names at headquarters.
	var sourceRenames []rename.Rule
	if len(rule.sourceSites) > 0 {
		sourceRenames = s.fabric.renameRules[rule.sourceSites[0]]
	}
	rule.Selection = rules.Select(policy, sourceRenames)
	rule.selectFrom(s.repositories)
	return rule
}

// registriesOf returns the sending and the receiving registry of a rule. One of them is this Harbor.
func (s *state) registriesOf(policy *harbor.Policy) (source, destination harbor.Registry) {
	thisHarbor := harbor.Registry{URL: s.url}
	if policy.Pulls() {
		return policy.Source, thisHarbor
	}
	return thisHarbor, policy.Destination
}

// selectFrom applies the rule's Selection to the repositories of headquarters, and stores the results in r.
func (r *harborRule) selectFrom(repositories []string) {
	r.selectedRepositories = filter(repositories, r.Selection.Repository)
	r.patterns, r.extraRepositories, r.individualRepositories = r.Selection.Patterns(repositories)

	r.destinationNames = map[string]bool{}
	for _, repository := range r.selectedRepositories {
		if name, ok := r.Selection.Destination(repository); ok {
			r.destinationNames[name] = true
		}
	}
}

// isSameRule reports whether r and other are the same rule in Harbor.
func (r harborRule) isSameRule(other harborRule) bool { return r.policy.ID == other.policy.ID }

func (r harborRule) isEnabled() bool { return r.policy.Enabled }

// hasCutoverNote reports whether the rule's description has the remark with which a cutover marks it.
func (r harborRule) hasCutoverNote() bool { return r.policy.ReplacedAs() != "" }

// sendsTo reports whether the rule sends to the registry of a site.
func (r harborRule) sendsTo(site string) bool { return slices.Contains(r.destinationSites, site) }

// sendsToGroup reports whether the rule sends to a member of a group.
func (r harborRule) sendsToGroup(g view.Group) bool {
	return slices.ContainsFunc(g.Members, func(m view.Member) bool { return r.sendsTo(m.Site) })
}

// overlaps reports whether two rules send the same repositories to the same registry. That includes
// repositories that do not exist yet.
func (r harborRule) overlaps(other harborRule) bool {
	if r.destination != other.destination {
		return false
	}

	// Compare the existing repositories first, and then the filters, which also cover future ones.
	for name := range r.destinationNames {
		if other.destinationNames[name] {
			return true
		}
	}
	return rules.Overlap(r.policy, other.policy)
}

// overlappingRules returns the other rules that overlap with the given rule and satisfy match.
func (s *state) overlappingRules(rule harborRule, match func(harborRule) bool) []harborRule {
	return filter(s.rules, func(other harborRule) bool {
		return !rule.isSameRule(other) && rule.overlaps(other) && match(other)
	})
}

// writableDestinations returns the rule's destination sites that belong to headquarters, so that users push
// there, too. The Harbor of such a site usually has a reverse rule, which sends images back and can't be seen
// from this Harbor. The user must be warned of that rule, unless fanout has replaced it. The result is nil then.
func (s *state) writableDestinations(rule harborRule) []string {
	if s.isReverseRuleReplaced(rule) {
		return nil
	}
	return filter(rule.destinationSites, func(site string) bool { return !s.fabric.isSiteBelowHeadquarters[site] })
}

// isReverseRuleReplaced reports whether fanout has replaced a rule that sends images back to the given rule's
// source. That is assumed if any takeover delivers to a site of that source.
func (s *state) isReverseRuleReplaced(rule harborRule) bool {
	for _, t := range catalog.Takeovers(s.access) {
		for _, site := range rule.sourceSites {
			if slices.Contains(t.Sites, site) {
				return true
			}
		}
	}
	return false
}

// ruleNames returns the names that rules have in Harbor.
func ruleNames(list []harborRule) (names []string) {
	for _, rule := range list {
		names = append(names, rule.policy.Name)
	}
	return names
}
