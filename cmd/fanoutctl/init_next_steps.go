package main

import (
	"strings"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/view"
)

// addNextSteps sets the fields of doc from which "init" prints the user's next steps. Usually that is an
// example image to push. In shadow mode, where the agent only compares and reports, there is nothing to push.
func (s *firstSite) addNextSteps(doc *view.FirstSite) {
	doc.Shadow = s.config.Mode == config.ModeShadow
	if doc.Shadow {
		return
	}

	project := "team"
	// Harbor refuses images for a project that does not exist, and it always has the project "library".
	if s.Registry.Type == registry.TypeHarbor {
		project = "library"
	}
	repository := exampleRepository(s.config.Publish, project)
	if repository == "" {
		doc.Image = "REPOSITORY:TAG"
		return
	}
	doc.Image = repository + ":1"
}

// exampleRepository returns a simple repository name that headquarters would publish, or "" if it finds none.
// project becomes the first path component if a pattern has a wildcard there.
func exampleRepository(p config.Publish, project string) string {
	for _, pattern := range p.Repositories {
		// Try several words, because p.Exclude may rule out a name.
		for _, word := range []string{"app", "web", "api"} {
			name := fillPattern(pattern, project, word)
			if registry.ValidRepository(name) && catalog.MatchPatterns(p.Repositories, p.Exclude, name) {
				return name
			}
		}
	}
	return ""
}

// fillPattern turns a repository pattern into a name. It replaces * and ** in the first path component by
// project, and elsewhere by word. For example, "*/{a,b}-*" becomes project+"/a-"+word. For unusual patterns the
// result may not match the pattern, so the caller must check it.
func fillPattern(pattern, project, word string) string {
	pattern = chooseFirstAlternatives(pattern)
	if pattern == "**" {
		return project + "/" + word
	}

	first, rest, hasRest := strings.Cut(pattern, "/")
	name := fillWildcards(first, project)
	if hasRest {
		name += "/" + fillWildcards(rest, word)
	}
	return name
}

// chooseFirstAlternatives replaces each list of alternatives in pattern, such as {a,b}, by its first one.
func chooseFirstAlternatives(pattern string) string {
	for {
		before, rest, isOpened := strings.Cut(pattern, "{")
		alternatives, after, isClosed := strings.Cut(rest, "}")
		if !isOpened || !isClosed {
			return pattern
		}
		first, _, _ := strings.Cut(alternatives, ",")
		pattern = before + first + after
	}
}

// fillWildcards replaces each * and ** in pattern by word, and each ? by the letter "a".
func fillWildcards(pattern, word string) string {
	return strings.NewReplacer("**", word, "*", word, "?", "a").Replace(pattern)
}
