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

// state is what Harbor and the fabric had when an operation began. It never changes.
type state struct {
	url          string // of Harbor
	rules        []harborRule
	fabric       fabric
	access       *catalogv1.Access
	takeovers    []takeover    // for the rules of all Harbors
	images       []catalog.Ref // at headquarters
	repositories []string      // of these images, sorted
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

// harborRule is a replication rule, with what the fabric knows of its two ends.
type harborRule struct {
	*rules.Selection
	policy      *harbor.Policy
	name        string   // of its takeover
	from        []string // the sites beside the registry that sends
	destination string   // the address of the registry that receives
	sites       []string // the sites beside that registry

	selected []string        // the repositories of headquarters that it sends
	targets  map[string]bool // their names at the destination
	// patterns are what fanout delivers in its place. See Selection.Patterns for beyond and alone.
	patterns, beyond, alone []string
}

func (s *state) ruleOf(p *harbor.Policy) harborRule {
	source := harbor.Registry{URL: s.url}
	destination := p.Destination
	if p.Pulls() {
		source, destination = p.Source, source
	}
	x := harborRule{
		policy:      p,
		name:        s.takeoverName(p),
		from:        s.fabric.sitesAt(source),
		destination: cleanURL(destination.URL),
		sites:       s.fabric.sitesAt(destination),
		targets:     map[string]bool{},
	}
	if t, ok := s.takeover(x.name); ok && len(x.sites) == 0 { // a person has named them
		x.sites = t.sites
	}
	var names []rename.Rule
	if len(x.from) > 0 {
		names = s.fabric.names[x.from[0]]
	}
	x.Selection = rules.Select(p, names)
	x.selected = filter(s.repositories, x.Repository)
	x.patterns, x.beyond, x.alone = x.Patterns(s.repositories)
	for _, repository := range x.selected {
		if name, ok := x.Destination(repository); ok {
			x.targets[name] = true
		}
	}
	return x
}

// is reports whether both are the same rule of Harbor.
func (x harborRule) is(other harborRule) bool { return x.policy.ID == other.policy.ID }

func (x harborRule) enabled() bool { return x.policy.Enabled }

// noted reports whether the rule has the note by which a cutover marks it.
func (x harborRule) noted() bool { return x.policy.ReplacedAs() != "" }

// sendsTo reports whether a site is beside the rule's destination.
func (x harborRule) sendsTo(site string) bool { return slices.Contains(x.sites, site) }

// reaches reports whether the rule sends to a member of a group.
func (x harborRule) reaches(g view.Group) bool {
	return slices.ContainsFunc(g.Members, func(m view.Member) bool { return x.sendsTo(m.Site) })
}

// overlaps reports whether two rules send the same repositories to the same place, now or later.
func (x harborRule) overlaps(other harborRule) bool {
	if x.destination != other.destination {
		return false
	}
	for name := range x.targets {
		if other.targets[name] {
			return true
		}
	}
	return rules.Overlap(x.policy, other.policy)
}

// overlapping returns the other rules that match and overlap with a rule.
func (s *state) overlapping(x harborRule, match func(harborRule) bool) []harborRule {
	return filter(s.rules, func(other harborRule) bool { return !x.is(other) && x.overlaps(other) && match(other) })
}

// masters returns the sites of a rule that belong to headquarters, so that users push there, too. Their Harbor
// usually has a rule that sends images back, which can't be seen from here. There are no masters once fanout has
// replaced a rule that sends to this Harbor.
func (s *state) masters(x harborRule) []string {
	for _, t := range catalog.Takeovers(s.access) {
		if slices.ContainsFunc(x.from, func(site string) bool { return slices.Contains(t.Sites, site) }) {
			return nil
		}
	}
	return filter(x.sites, func(site string) bool { return !s.fabric.below[site] })
}

// namesOf returns the names that rules have in Harbor.
func namesOf(list []harborRule) (names []string) {
	for _, x := range list {
		names = append(names, x.policy.Name)
	}
	return names
}
