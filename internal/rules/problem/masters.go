package problem

import (
	"strings"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/text/sentence"
)

// These problems are differences between the registries of headquarters. Behind a load balancer, they give clients
// different answers. They are decisions, because only a person knows which registry is right.

// maxDescribedProjects bounds the mixed projects in a summary. The group has all of them.
const maxDescribedProjects = 3

// addMixedProjects adds one problem for all mixed projects of a group.
func (l *list) addMixedProjects(g *group) {
	if len(g.MixedProjects) == 0 {
		return
	}
	var summary, steps *sentence.Sentence
	described := g.MixedProjects[:min(len(g.MixedProjects), maxDescribedProjects)]
	for _, mixed := range described {
		private, public := strings.Join(mixed.PrivateAt, ", "), strings.Join(mixed.PublicAt, ", ")
		summary = sentence.Join(summary,
			sentence.New("visibility-differs", "the project %s is private at %s and public at %s", mixed.Project, private, public))
		steps = sentence.Join(steps,
			sentence.New("choose-visibility", "make %s private at %s, or public at %s", mixed.Project, public, private))
	}
	if len(g.MixedProjects) > len(described) {
		summary = sentence.Join(summary, sentence.New("projects-differ", "%s projects differ in all", len(g.MixedProjects)))
	}
	p := Problem{Cause: cause.VisibilityDiffers, Subject: Subject{Group: g.Group}}
	p.Summary = summary
	p.Fix = sentence.New("fix-visibility-differs", "in Harbor, under the project's Configuration, %s", steps)
	l.add(p)
}

// addLostTags adds a problem for each site of a group that has lost tags.
func (l *list) addLostTags(g *group) {
	for _, lost := range g.LostTags {
		others := strings.Join(lost.KeptAt, ", ")
		p := Problem{Cause: cause.TagsLost, Subject: Subject{Group: g.Group, Site: lost.Site},
			Since: moment(lost.Since)}
		p.Summary = sentence.New("tags-lost", "its registry has lost %s of the tags that are at %s", lost.Count, others)
		p.Fix = sentence.New("fix-tags-lost", "run fanoutctl deletions restore --all to bring them back; "+
			"if they were deleted on purpose, delete them at %s, too; to see them, run fanoutctl deletions list", others)
		l.add(p)
	}
}
