package view

import (
	"strings"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/text/sentence"
)

// These problems are differences between the registries of headquarters. Behind a load balancer, they give clients
// different answers. They are decisions, because only a person knows which registry is right.
const (
	causeVisibility = "visibility-differs"
	causeTagsLost   = "tags-lost"
)

// mixedProject is private in one Harbor of headquarters, and public in another.
type mixedProject struct {
	Project   string   `json:"project"`
	PrivateAt []string `json:"privateAt"`
	PublicAt  []string `json:"publicAt"`
}

func mixedProjectsOf(g *adminv1.TreeGroup) (all []mixedProject) {
	for _, p := range g.GetMixedProjects() {
		all = append(all, mixedProject{Project: p.GetProject(), PrivateAt: p.GetPrivateAt(), PublicAt: p.GetPublicAt()})
	}
	return all
}

// maxDescribedProjects bounds the mixed projects in a summary. The group has all of them.
const maxDescribedProjects = 3

// addMixedProjects adds one problem for all mixed projects of a group.
func (l *problemList) addMixedProjects(g Group) {
	if len(g.MixedProjects) == 0 {
		return
	}
	var summary, steps *sentence.Sentence
	described := g.MixedProjects[:min(len(g.MixedProjects), maxDescribedProjects)]
	for _, m := range described {
		private, public := strings.Join(m.PrivateAt, ", "), strings.Join(m.PublicAt, ", ")
		summary = sentence.Join(summary,
			sentence.New("visibility-differs", "the project %s is private at %s and public at %s", m.Project, private, public))
		steps = sentence.Join(steps,
			sentence.New("choose-visibility", "make %s private at %s, or public at %s", m.Project, public, private))
	}
	if len(g.MixedProjects) > len(described) {
		summary = sentence.Join(summary, sentence.New("projects-differ", "%s projects differ in all", len(g.MixedProjects)))
	}
	p := Problem{Cause: causeVisibility, Severity: SeverityDecision, Subject: Subject{Group: g.Group},
		Command: "fanoutctl tree -o yaml"}
	p.setSummary(summary)
	p.setFix(sentence.New("fix-visibility-differs", "in Harbor, under the project's Configuration, %s", steps))
	l.add(p)
}

// lostTags counts the recent tags that have disappeared from one registry of headquarters, and that others still have.
type lostTags struct {
	Site   string     `json:"site"`
	Count  uint32     `json:"count"`
	KeptAt []string   `json:"keptAt"`
	Since  *time.Time `json:"since,omitempty"`
}

func lostTagsOf(g *adminv1.TreeGroup) (all []lostTags) {
	for _, x := range g.GetLostTags() {
		all = append(all, lostTags{Site: x.GetSite(), Count: x.GetCount(), KeptAt: x.GetKeptAt(), Since: moment(x.GetSince())})
	}
	return all
}

// addLostTags adds a problem for each site of a group that has lost tags.
func (l *problemList) addLostTags(g Group) {
	for _, lost := range g.LostTags {
		others := strings.Join(lost.KeptAt, ", ")
		p := Problem{Cause: causeTagsLost, Severity: SeverityDecision, Subject: Subject{Group: g.Group, Site: lost.Site},
			Since: lost.Since, Command: "fanoutctl deletions restore --all"}
		p.setSummary(sentence.New("tags-lost", "its registry has lost %s of the tags that are at %s", lost.Count, others))
		p.setFix(sentence.New("fix-tags-lost", "run fanoutctl deletions restore --all to bring them back; "+
			"if they were deleted on purpose, delete them at %s, too; to see them, run fanoutctl deletions list", others))
		l.add(p)
	}
}
