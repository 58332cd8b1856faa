package problem

import (
	"slices"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/internal/text/sentence"
)

// maxListedNames limits the number of projects or documents that a summary names. "fanoutctl tree" lists all
// of them.
const maxListedNames = 10

// addOpenProjects adds a single problem for all open projects: those that are private at headquarters, but that
// some site serves without a login.
//
// The problem is only advice. Even an installation that follows the manual can have such projects, and an
// upgrade must not change the exit code of "fanoutctl status".
func (l *list) addOpenProjects() {
	var projects, groups []string
	// The fix has up to two parts: one for headquarters, if it runs Harbor, and one for all other groups.
	var fixInHarbor, fixInSettings *sentence.Sentence
	for _, g := range l.Tree.GetGroups() {
		if len(g.OpenProjects) == 0 {
			continue
		}

		projects = append(projects, g.OpenProjects...)
		groups = append(groups, g.Group)

		if isHeadquartersWithHarbor(g) {
			// No agent changes a project in a Harbor of headquarters, so a person must do it.
			fixInHarbor = sentence.New("fix-private-open-headquarters", "make %s private in each Harbor of headquarters",
				sentence.List(g.OpenProjects, maxListedNames))
		} else {
			fixInSettings = sentence.New("fix-private-open",
				"create a pull account, and set pull: {private: login} in a Group document; "+
					"at a Harbor below headquarters, also run fanoutctl harbor setup --follow-private; "+
					"if this is meant, set pull: {private: open}")
		}
	}
	if len(groups) == 0 {
		return
	}

	slices.Sort(projects)
	names := phrase.List(slices.Compact(projects), maxListedNames)
	l.add(Problem{
		Cause:    cause.PrivateOpen,
		Affected: groups,
		Args:     map[string]string{"projects": names},
		Summary:  sentence.Quote("private projects can be pulled without a login: " + names),
		Fix:      sentence.Join(fixInHarbor, fixInSettings),
	})
}

// isHeadquartersWithHarbor reports whether g is the top group, and none of its sites runs the embedded registry.
func isHeadquartersWithHarbor(g *group) bool {
	isHeadquarters := grouppath.Parent(g.Group) == ""
	hasEmbedded := slices.ContainsFunc(g.Members, func(s *site) bool { return s.RegistryType == "embedded" })
	return isHeadquarters && !hasEmbedded
}

// addIgnoredLogins adds a single problem for all Group documents whose key pull.login is ignored in some
// group. A group uses only the first document that sets pull.login. "fanoutctl apply" warns about ignored keys
// too, but it can't check the groups that join later.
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
	names := sentence.List(slices.Compact(documents), maxListedNames)
	l.add(Problem{
		Cause:    cause.LoginIgnored,
		Affected: groups,
		Summary:  sentence.New("login-ignored", "pull.login has no effect in these Group documents: %s", names),
		Fix:      sentence.New("fix-login-ignored", "a group uses only its first list, so add the patterns to that one"),
	})
}

// addUnlistedProjects adds a problem if the list of public projects, which headquarters sends to the groups,
// is full. The projects that do not fit count as private, so they require a login at the sites.
func (l *list) addUnlistedProjects(g *group) {
	if len(g.UnlistedProjects) == 0 {
		return
	}

	l.add(Problem{
		Cause:   cause.TooManyPublicProjects,
		Subject: Subject{Group: g.Group},
		Summary: sentence.New("too-many-public-projects", "Harbor has too many public projects, so these need a login at the sites: %s",
			sentence.List(g.UnlistedProjects, maxListedNames)),
		Fix: sentence.New("fix-too-many-public-projects", "make unused projects private, or use pull.login instead of pull.private"),
	})
}
