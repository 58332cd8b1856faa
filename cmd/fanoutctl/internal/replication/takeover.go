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

// takeover is what fanout delivers in place of a replication rule. Since the cutover, somebody may have deleted
// the rule in Harbor, or created it again with another name or without fanout's note.
//
// Its name is RULE@HOST, because several Harbors may have a rule of the same name. Earlier versions used RULE.
type takeover struct {
	name         string
	sites        []string
	repositories []string  // patterns of names at headquarters; none: not known
	at           time.Time // of the last change; zero: not known
}

// takeoversOf returns the takeovers in the access table, and those that only sites report. Not every user may
// see the whole table, and a site needs a moment to stop.
func takeoversOf(table *catalogv1.Access, members []member) (all []takeover) {
	find := func(name string) *takeover {
		i := slices.IndexFunc(all, func(t takeover) bool { return t.name == name })
		if i < 0 {
			i = len(all)
			all = append(all, takeover{name: name})
		}
		return &all[i]
	}
	for _, stored := range catalog.Takeovers(table) {
		t := find(stored.Rule)
		t.repositories = append(t.repositories, stored.Repository)
		if stored.At.After(t.at) {
			t.at = stored.At
		}
		for _, site := range stored.Sites {
			if !slices.Contains(t.sites, site) {
				t.sites = append(t.sites, site)
			}
		}
	}
	for _, m := range members {
		if unreachable(m) {
			continue
		}
		for _, name := range m.takeovers {
			if t := find(name); len(t.repositories) == 0 {
				t.sites = append(t.sites, m.Site)
			}
		}
	}
	return all
}

// of reports whether a takeover has the name of a rule, in either form.
func (t takeover) of(x harborRule) bool { return t.name == x.name || t.name == x.policy.Name }

// within reports whether a rule sends to all sites of a takeover.
func (t takeover) within(x harborRule) bool { return len(filter(t.sites, x.sendsTo)) == len(t.sites) }

// takeover returns the takeover with a name.
func (s *state) takeover(name string) (takeover, bool) {
	if i := slices.IndexFunc(s.takeovers, func(t takeover) bool { return t.name == name }); i >= 0 {
		return s.takeovers[i], true
	}
	return takeover{}, false
}

// takeoverName returns the name under which fanout replaces a rule, or would.
func (s *state) takeoverName(p *harbor.Policy) string {
	if name := p.ReplacedAs(); name != "" {
		return name
	}
	// A bracket ends the name in Harbor's note, and a comma in the reports of sites.
	return strings.NewReplacer("]", "", ",", "").Replace(p.Name) + s.suffix()
}

// suffix ends the names of the takeovers for this Harbor.
func (s *state) suffix() string {
	_, host, _ := strings.Cut(s.url, "://")
	return "@" + host
}

// isOwn and isForeign report whether a takeover is for a rule of this Harbor, or of another one. A name without
// a host is neither.
func (s *state) isOwn(t takeover) bool     { return strings.HasSuffix(t.name, s.suffix()) }
func (s *state) isForeign(t takeover) bool { return strings.Contains(t.name, "@") && !s.isOwn(t) }

// matters reports whether a site of a takeover is in shadow mode. Other sites deliver without a takeover.
func (s *state) matters(t takeover) bool { return len(s.fabric.live(t.sites)) < len(t.sites) }

// title returns the name by which users refer to a takeover.
func (s *state) title(t takeover) string {
	if i := slices.IndexFunc(s.rules, t.of); i >= 0 {
		return s.rules[i].policy.Name
	}
	return strings.TrimSuffix(t.name, s.suffix())
}

// orphans returns the takeovers whose rules this Harbor does not have.
func (s *state) orphans() []takeover {
	return filter(s.takeovers, func(t takeover) bool { return !slices.ContainsFunc(s.rules, t.of) })
}

// succeeded returns the takeovers of this Harbor's deleted rules whose images a rule sends completely.
func (s *state) succeeded(x harborRule) []takeover {
	return filter(s.orphans(), func(t takeover) bool {
		return s.isOwn(t) && t.within(x) && len(t.repositories) > 0 && rules.CoverPatterns(x.patterns, t.repositories)
	})
}

// delivering returns the takeovers that deliver images of a rule to its sites, whatever their names are.
func (s *state) delivering(x harborRule) []takeover {
	return filter(s.takeovers, func(t takeover) bool {
		i := slices.IndexFunc(t.sites, x.sendsTo)
		switch {
		case i < 0:
			return false
		case len(t.repositories) == 0:
			return t.of(x)
		case rules.OverlapPatterns(t.repositories, x.patterns):
			return true
		}
		// At the site, one of its repositories may have a name that the rule gives to another one.
		names, _ := rename.New(s.fabric.names[t.sites[i]])
		return slices.ContainsFunc(s.repositories, func(repository string) bool {
			return catalog.MatchPatterns(t.repositories, nil, repository) && x.targets[names.Name(repository)]
		})
	})
}

// replaced reports whether fanout delivers in place of a rule.
func (s *state) replaced(x harborRule) bool {
	if _, ok := s.takeover(x.name); ok && x.noted() {
		return true
	}
	// Somebody may have created a rule without the note again, and for other images.
	return slices.ContainsFunc(s.delivering(x), func(t takeover) bool { return t.of(x) })
}

// leftOver returns the patterns that fanout delivers under the name of a rule, although the rule does not send
// them: somebody has changed the rule, or used its name again. Both a cutover and an undo end them.
func (s *state) leftOver(x harborRule) []string {
	t, _ := s.takeover(x.name)
	elsewhere := !x.noted() && !t.within(x)
	return filter(t.repositories, func(p string) bool {
		exists := plan.IsPattern(p) || slices.Contains(s.repositories, p)
		return exists && (elsewhere || !rules.CoverPatterns(x.patterns, []string{p}))
	})
}
