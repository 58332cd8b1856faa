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

// A takeover makes sites in shadow mode deliver repositories in place of one of Harbor's replication rules. A
// cutover creates the takeover, and adds a cutover note to the rule's description. Headquarters stores the
// takeover in its access table, beside the grants.
//
// Somebody may later delete the rule in Harbor, or create it again with another name or without the note. So
// this file works out which takeovers belong to which rules.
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
func takeoversOf(table *catalogv1.Access, members []member) (all []takeover) {
	findOrAdd := func(name string) *takeover {
		i := slices.IndexFunc(all, func(t takeover) bool { return t.name == name })
		if i < 0 {
			i = len(all)
			all = append(all, takeover{name: name})
		}
		return &all[i]
	}

	for _, stored := range catalog.Takeovers(table) {
		t := findOrAdd(stored.Rule)
		t.repositories = append(t.repositories, stored.Repository)
		if stored.At.After(t.changedAt) {
			t.changedAt = stored.At
		}
		for _, site := range stored.Sites {
			if !slices.Contains(t.sites, site) {
				t.sites = append(t.sites, site)
			}
		}
	}

	for _, m := range members {
		if isUnreachable(m) {
			continue
		}
		for _, name := range m.takeovers {
			t := findOrAdd(name)
			isInTable := len(t.repositories) > 0
			if !isInTable { // otherwise the table has all its sites
				t.sites = append(t.sites, m.Site)
			}
		}
	}
	return all
}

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
	if i := slices.IndexFunc(s.takeovers, func(t takeover) bool { return t.name == name }); i >= 0 {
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
	return len(s.fabric.nonShadowSites(t.sites)) < len(t.sites)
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
		return len(t.repositories) > 0 && rules.CoverPatterns(rule.patterns, t.repositories)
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

	if len(t.repositories) == 0 {
		// The takeover's repositories are not known, so only its name can be compared.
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
	// If there is no such takeover, t has no repositories, and the result is empty.
	t, _ := s.findTakeover(rule.takeoverName)

	// If the rule has no cutover note and omits a site of the takeover, even the patterns that the rule covers
	// are left over.
	sendsElsewhere := !rule.hasCutoverNote() && !t.isWithinSitesOf(rule)

	return filter(t.repositories, func(pattern string) bool {
		// A plain name without wildcards delivers nothing unless headquarters has that repository.
		mayMatch := plan.IsPattern(pattern) || slices.Contains(s.repositories, pattern)
		if !mayMatch {
			return false
		}
		return sendsElsewhere || !rules.CoverPatterns(rule.patterns, []string{pattern})
	})
}
