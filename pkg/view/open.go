package view

import (
	"fmt"
	"strings"
)

// maxWarnedSites is how many sites a warning names.
const maxWarnedSites = 5

// openRegistries warns of registries to which everybody can push.
func (t Tree) openRegistries(s Style) string {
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
	return s.paint(yellow, "Everybody can push to the registry of "+firstSites(sites)+"; set registry.auth in the configuration there") + "\n"
}

// firstSites names the first sites of a list, and counts the others.
func firstSites(sites []string) string {
	names := strings.Join(sites[:min(len(sites), maxWarnedSites)], ", ")
	if more := len(sites) - maxWarnedSites; more > 0 {
		names += fmt.Sprintf(" and %d more", more)
	}
	return names
}
