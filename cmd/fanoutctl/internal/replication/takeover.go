package replication

import (
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/names/rename"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/harbor"
	"github.com/fanout-io/fanout/pkg/harbor/rules"
	"github.com/fanout-io/fanout/pkg/plan"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// A takeover makes sites deliver repositories in place of one of Harbor's replication rules, although the sites
// are in shadow mode, in which they otherwise only compare and report. Headquarters stores the takeovers in its
// access table, which also has the roles and grants.
//
// A cutover, the switch from a rule to fanout, creates the takeover. It also writes the takeover's name into the
// rule's description, as the "cutover note". Somebody may later delete the rule in Harbor, or create it again
// with another name or without the note. So this file works out which takeovers belong to which rules.
//
// The name of a takeover is RULE@HOST, because several Harbors may have rules of the same name. Older versions
// used only RULE.
type takeover struct {
	name  string
	sites []string
	// repositories are patterns of names at headquarters. The list is empty if they are not known.
	repositories []string
	// changedAt is the time of the last change. It is zero if that is not known.
	changedAt time.Time
}

// takeoversOf returns the takeovers in the access table, and also those that only sites report. A takeover can
// be missing from the table because the user may not see the whole table, or because it has just ended and a
// site has not stopped yet.
func takeoversOf(table *catalogv1.Access, members []member) []takeover {
	stored := storedTakeovers(table)
	onlyReported := filter(reportedTakeovers(members), func(t takeover) bool {
		return indexOfTakeover(stored, t.name) < 0
	})
	return append(stored, onlyReported...)
}

// storedTakeovers returns the takeovers in the access table. The table has an entry for each repository
// pattern, so entries with the same name are merged.
func storedTakeovers(table *catalogv1.Access) (list []takeover) {
	for _, entry := range catalog.Takeovers(table) {
		i := indexOfTakeover(list, entry.Rule)
		if i < 0 {
			i = len(list)
			list = append(list, takeover{name: entry.Rule})
		}

		t := &list[i]
		t.repositories = append(t.repositories, entry.Repository)
		if entry.At.After(t.changedAt) {
			t.changedAt = entry.At
		}
		for _, site := range entry.Sites {
			if !slices.Contains(t.sites, site) {
				t.sites = append(t.sites, site)
			}
		}
	}
	return list
}

// reportedTakeovers returns the takeovers that the reachable sites report. A site reports only their names.
func reportedTakeovers(members []member) (list []takeover) {
	for _, m := range members {
		if isUnreachable(m) {
			continue
		}
		for _, name := range m.takeovers {
			if i := indexOfTakeover(list, name); i >= 0 {
				list[i].sites = append(list[i].sites, m.Site)
			} else {
				list = append(list, takeover{name: name, sites: []string{m.Site}})
			}
		}
	}
	return list
}

// indexOfTakeover returns the index of the takeover with the given name, or -1.
func indexOfTakeover(list []takeover, name string) int {
	return slices.IndexFunc(list, func(t takeover) bool { return t.name == name })
}

func (t takeover) hasKnownRepositories() bool { return len(t.repositories) > 0 }

// isNamedAfter reports whether the takeover has the name of the rule, with or without a host.
func (t takeover) isNamedAfter(rule harborRule) bool {
	return t.name == rule.takeoverName || t.name == rule.policy.Name
}

// isWithinSitesOf reports whether the rule sends to all sites of the takeover.
func (t takeover) isWithinSitesOf(rule harborRule) bool {
	return len(filter(t.sites, rule.sendsTo)) == len(t.sites)
}

// findTakeover returns the takeover with the given name, and reports whether it exists.
func (s *state) findTakeover(name string) (takeover, bool) {
	if i := indexOfTakeover(s.takeovers, name); i >= 0 {
		return s.takeovers[i], true
	}
	return takeover{}, false
}

// takeoverName returns the name under which fanout has replaced a rule, or would replace it.
func (s *state) takeoverName(p *harbor.Policy) string {
	// If the rule has a cutover note, the name in that note applies.
	if name := p.ReplacedAs(); name != "" {
		return name
	}
	// Remove the separators: a bracket ends the name in the cutover note, and a comma ends it in the reports
	// of sites.
	return strings.NewReplacer("]", "", ",", "").Replace(p.Name) + s.takeoverSuffix()
}

// takeoverSuffix returns "@HOST", the suffix of the names of all takeovers for this Harbor.
func (s *state) takeoverSuffix() string {
	_, host, _ := strings.Cut(s.url, "://")
	return "@" + host
}

// isOwn reports whether a takeover is for a rule of this Harbor. It returns false for a name without a host.
func (s *state) isOwn(t takeover) bool { return strings.HasSuffix(t.name, s.takeoverSuffix()) }

// isForeign reports whether a takeover is for a rule of another Harbor. It returns false for a name without a host.
func (s *state) isForeign(t takeover) bool { return strings.Contains(t.name, "@") && !s.isOwn(t) }

// hasEffect reports whether any site of a takeover may still need it. A site with a registry no longer needs
// the takeover once it has left shadow mode.
func (s *state) hasEffect(t takeover) bool {
	allHaveLeftShadowMode := len(s.fabric.nonShadowSites(t.sites)) >= len(t.sites)
	return !allHaveLeftShadowMode
}

// displayName returns the name by which users refer to a takeover.
func (s *state) displayName(t takeover) string {
	if i := slices.IndexFunc(s.rules, t.isNamedAfter); i >= 0 {
		return s.rules[i].policy.Name
	}
	return strings.TrimSuffix(t.name, s.takeoverSuffix())
}

// orphanedTakeovers returns the takeovers that are not named after any rule of this Harbor.
func (s *state) orphanedTakeovers() []takeover {
	return filter(s.takeovers, func(t takeover) bool { return !slices.ContainsFunc(s.rules, t.isNamedAfter) })
}

// supersededTakeovers returns the takeovers that the given rule makes unnecessary. Such a takeover is for a
// deleted rule of this Harbor, and the given rule covers all its sites and repositories.
func (s *state) supersededTakeovers(rule harborRule) []takeover {
	return filter(s.orphanedTakeovers(), func(t takeover) bool {
		if !s.isOwn(t) || !t.isWithinSitesOf(rule) {
			return false
		}
		return t.hasKnownRepositories() && rules.CoverPatterns(rule.patterns, t.repositories)
	})
}

// overlappingTakeovers returns the takeovers that deliver images of the rule to its sites, whatever their
// names are.
func (s *state) overlappingTakeovers(rule harborRule) []takeover {
	return filter(s.takeovers, func(t takeover) bool { return s.takeoverOverlaps(t, rule) })
}

// takeoverOverlaps reports whether the takeover delivers images of the rule to one of the rule's sites.
func (s *state) takeoverOverlaps(t takeover, rule harborRule) bool {
	i := slices.IndexFunc(t.sites, rule.sendsTo)
	if i < 0 {
		return false
	}
	commonSite := t.sites[i]

	if !t.hasKnownRepositories() {
		// Only its name can be compared.
		return t.isNamedAfter(rule)
	}
	if rules.OverlapPatterns(t.repositories, rule.patterns) {
		return true
	}

	// The patterns do not overlap, but the names at the site still can: the site may store a repository of
	// the takeover under a name to which the rule writes. rename.New can't fail, because the site has
	// validated its rename rules.
	renames, _ := rename.New(s.fabric.renameRules[commonSite])
	return slices.ContainsFunc(s.repositories, func(repository string) bool {
		isTakenOver := catalog.MatchPatterns(t.repositories, nil /* exclude */, repository)
		return isTakenOver && rule.destinationNames[renames.Name(repository)]
	})
}

// isReplaced reports whether fanout delivers in place of a rule.
func (s *state) isReplaced(rule harborRule) bool {
	if _, ok := s.findTakeover(rule.takeoverName); ok && rule.hasCutoverNote() {
		return true
	}
	// Without the cutover note, the takeover must have the rule's name and also deliver its images. Somebody
	// may have created a new rule of that name for other images.
	return slices.ContainsFunc(s.overlappingTakeovers(rule), func(t takeover) bool { return t.isNamedAfter(rule) })
}

// leftOverPatterns returns the patterns that fanout delivers under the name of a rule, although the rule does
// not send them. That happens if somebody has changed the rule or reused its name. Both a cutover and an undo
// end the delivery of these patterns.
func (s *state) leftOverPatterns(rule harborRule) []string {
	t, ok := s.findTakeover(rule.takeoverName)
	if !ok {
		return nil
	}

	// A plain name without wildcards delivers nothing unless headquarters has that repository.
	delivered := filter(t.repositories, func(pattern string) bool {
		return plan.IsPattern(pattern) || slices.Contains(s.repositories, pattern)
	})

	// A rule that lacks both the cutover note and a site of the takeover only shares the takeover's name.
	// So all patterns are left over, even those that the rule covers.
	if !rule.hasCutoverNote() && !t.isWithinSitesOf(rule) {
		return delivered
	}
	return filter(delivered, func(pattern string) bool {
		return !rules.CoverPatterns(rule.patterns, []string{pattern})
	})
}
