package view

import "github.com/fanout-io/fanout/internal/text/phrase"

// maxWarnedSites is the maximum number of sites that a warning names.
const maxWarnedSites = 5

// openRegistriesText returns a warning about the registries to which everybody can push, or "" if there are
// none.
func (t Tree) openRegistriesText(style Style) string {
	var sites []string
	for _, g := range t.Groups {
		for _, m := range g.Members {
			if m.RegistryOpen {
				sites = append(sites, Clean(m.Site))
			}
		}
	}
	if len(sites) == 0 {
		return ""
	}

	warning := "Everybody can push to the registry of " + phrase.List(sites, maxWarnedSites) +
		"; set registry.auth in the configuration there"
	return style.paint(yellow, warning) + "\n"
}
