package main

import (
	"strings"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/view"
)

// addNextSteps adds what the user can do now that the site exists. In shadow mode that is to compare, not to push.
func (s *firstSite) addNextSteps(doc *view.FirstSite) {
	doc.Shadow = s.config.Mode == config.ModeShadow
	if doc.Shadow {
		return
	}
	project := "team"
	if s.Registry.Type == registry.TypeHarbor { // it refuses images of projects that don't exist, and always has this one
		project = "library"
	}
	repository := exampleRepository(s.config.Publish, project)
	if repository == "" {
		doc.Image = "REPOSITORY:TAG"
		return
	}
	doc.Image = repository + ":1"
}

// exampleRepository returns a repository that headquarters publishes; "": no simple one was found. project is its first
// part, if a pattern leaves that open.
func exampleRepository(p config.Publish, project string) string {
	for _, pattern := range p.Repositories {
		for _, word := range []string{"app", "web", "api"} {
			name := fillPattern(pattern, project, word)
			if registry.ValidRepository(name) && catalog.MatchPatterns(p.Repositories, p.Exclude, name) {
				return name
			}
		}
	}
	return ""
}

// fillPattern replaces the wildcards of a pattern by words, and braces by their first alternative. Rare patterns may not
// match the result.
func fillPattern(pattern, project, word string) string {
	for {
		before, rest, found := strings.Cut(pattern, "{")
		alternatives, after, closed := strings.Cut(rest, "}")
		if !found || !closed {
			break
		}
		first, _, _ := strings.Cut(alternatives, ",")
		pattern = before + first + after
	}
	parts := strings.Split(pattern, "/")
	for i, part := range parts {
		fill := word
		if i == 0 && part == "**" && len(parts) == 1 {
			fill = project + "/" + word
		} else if i == 0 {
			fill = project
		}
		parts[i] = strings.NewReplacer("**", fill, "*", fill, "?", "a").Replace(part)
	}
	return strings.Join(parts, "/")
}
