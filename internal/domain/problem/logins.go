package problem

import (
	"slices"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/internal/text/sentence"
)

// maxNamedProjects bounds the projects in a summary. The command tree lists all of them.
const maxNamedProjects = 10

// addOpenProjects adds one problem for all private projects that are open somewhere. It is only advice, since a tree that
// follows the manual has it, and an upgrade must not change the exit code of status.
func (l *list) addOpenProjects() {
	var projects, groups []string
	var fixInHarbor, fixInSettings *sentence.Sentence
	for _, g := range l.Tree.GetGroups() {
		if len(g.OpenProjects) == 0 {
			continue
		}
		projects = append(projects, g.OpenProjects...)
		groups = append(groups, g.Group)
		hasEmbedded := slices.ContainsFunc(g.Members, func(s *site) bool { return s.RegistryType == "embedded" })
		if grouppath.Parent(g.Group) == "" && !hasEmbedded { // no agent changes a project of headquarters
			fixInHarbor = sentence.New("fix-private-open-headquarters", "make %s private in each Harbor of headquarters",
				sentence.List(g.OpenProjects, maxNamedProjects))
			continue
		}
		fixInSettings = sentence.New("fix-private-open", "create a pull account, and set pull: {private: login} in a Group document; "+
			"at a Harbor below headquarters, also run fanoutctl harbor setup --follow-private; "+
			"if this is meant, set pull: {private: open}")
	}
	if len(groups) == 0 {
		return
	}
	slices.Sort(projects)
	names := phrase.List(slices.Compact(projects), maxNamedProjects)
	p := Problem{
		Cause:    cause.PrivateOpen,
		Affected: groups,
		Args:     map[string]string{"projects": names},
		Summary:  sentence.Quote("private projects can be pulled without a login: " + names),
	}
	p.Fix = sentence.Join(fixInHarbor, fixInSettings)
	l.add(p)
}

// addIgnoredLogins adds one problem for all lists in pull.login that have no effect somewhere. The command apply warns of
// them, too, but it does not know the groups that join later.
func (l *list) addIgnoredLogins() {
	var documents, groups []string
	for _, g := range l.Tree.GetGroups() {
		if len(g.IgnoredLogins) > 0 {
			documents = append(documents, g.IgnoredLogins...)
			groups = append(groups, g.Group)
		}
	}
	if len(groups) == 0 {
		return
	}
	slices.Sort(documents)
	names := sentence.List(slices.Compact(documents), maxNamedProjects)
	l.add(Problem{
		Cause:    cause.LoginIgnored,
		Affected: groups,
		Summary:  sentence.New("login-ignored", "pull.login has no effect in these Group documents: %s", names),
		Fix:      sentence.New("fix-login-ignored", "a group uses only its first list, so add the patterns to that one"),
	})
}

// addUnlistedProjects adds a problem if headquarters has more public projects than the groups can learn.
func (l *list) addUnlistedProjects(g *group) {
	if len(g.UnlistedProjects) == 0 {
		return
	}
	l.add(Problem{
		Cause:   cause.TooManyPublicProjects,
		Subject: Subject{Group: g.Group},
		Summary: sentence.New("too-many-public-projects", "Harbor has too many public projects, so these need a login at the sites: %s",
			sentence.List(g.UnlistedProjects, maxNamedProjects)),
		Fix: sentence.New("fix-too-many-public-projects", "make unused projects private, or use pull.login instead of pull.private"),
	})
}
