package overview

import (
	"fmt"
	"slices"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/domain/groupconfig"
	"github.com/fanout-io/fanout/internal/domain/pull"
	"github.com/fanout-io/fanout/internal/names/rename"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// addOpenProjects adds to each group its open projects: projects that should require a login, but that a site
// of the group serves without a login. A login is expected for the projects that are private at headquarters,
// and for the repositories in the setting pull.login.
//
// sites contains the reports of each group's sites. Only the leader of headquarters has all the reports that
// this check needs.
func (o *Overview) addOpenProjects(groups []*adminv1.TreeGroup, sites map[string][]*treev1.SiteHealth) {
	privatePatterns := privateProjectPatterns(sites[o.Config.Group])
	snap := o.Node.Catalog()
	if len(privatePatterns) == 0 && !pull.AnyRequiresLogin(snap.GroupConfigs()) {
		return
	}

	examples := loginExamples{snap: snap, privatePatterns: privatePatterns, cache: map[string][]string{}}
	for _, group := range groups {
		for _, repo := range examples.forGroup(group.GetGroup()) {
			if isOpenInGroup(group, sites[group.GetGroup()], repo) {
				group.OpenProjects = append(group.OpenProjects, naming.ProjectOf(repo))
			}
		}
		slices.Sort(group.OpenProjects)
		group.OpenProjects = slices.Compact(group.OpenProjects)
	}
}

// privateProjectPatterns returns a pattern for each project that is private in the registry of any of the sites.
func privateProjectPatterns(sites []*treev1.SiteHealth) (patterns []string) {
	for _, h := range sites {
		for _, project := range h.GetProjects().GetPrivate() {
			patterns = append(patterns, project+"/**")
		}
	}
	slices.Sort(patterns)
	return slices.Compact(patterns)
}

// isOpenInGroup reports whether any of a group's sites serves a repository without a login.
func isOpenInGroup(group *adminv1.TreeGroup, sites []*treev1.SiteHealth, repo string) bool {
	for _, h := range sites {
		if isPublicInMixed(group, h.GetSite(), naming.ProjectOf(repo)) {
			continue // it is already listed as a problem that the project is public here, and private in another Harbor
		}
		if servesWithoutLogin(h, group, repo) {
			return true
		}
	}
	return false
}

// loginExamples finds repositories that should require a login. One such example stands for its whole project.
type loginExamples struct {
	snap            *catalog.Snapshot
	privatePatterns []string
	// cache has the results by the settings that select them. Hundreds of groups have only a few different settings.
	cache map[string][]string
}

// forGroup returns the examples among the repositories that a group has.
func (e loginExamples) forGroup(path string) []string {
	catalogGroup, _ := e.snap.Group(path)
	subscription := subscriptionOfGroup(e.snap, catalogGroup, path)
	setting := pull.Setting(e.snap.GroupConfigs(), path)
	loginPatterns := setting.GetLogin().GetPatterns()
	isOpenOnPurpose := setting.GetPrivate() == pull.PrivateOpen

	key := fmt.Sprint(subscription.GetRepositories(), subscription.GetExclude(), catalogGroup.GetDemand(),
		loginPatterns, isOpenOnPurpose)
	if examples, known := e.cache[key]; known {
		return examples
	}

	// Take separate examples for pull.login and for the private projects. A site may require a login for the
	// repositories in pull.login, and still serve the rest of a private project without one.
	examples := exampleRepositories(e.snap, loginPatterns, nil /* except */, subscription, catalogGroup)
	if !isOpenOnPurpose {
		ofPrivateProjects := exampleRepositories(e.snap, e.privatePatterns, loginPatterns, subscription, catalogGroup)
		examples = append(examples, ofPrivateProjects...)
	}
	e.cache[key] = examples
	return examples
}

// subscriptionOfGroup returns the subscription that is in force for the group with the given path. It needs Own, the
// values from the group's configuration. If its agents are too old to report them, the default applies.
func subscriptionOfGroup(snap *catalog.Snapshot, group *catalogv1.Group, path string) *catalogv1.Subscription {
	if group.GetOwn() == nil {
		return groupconfig.Subscription(nil)
	}
	return groupconfig.Subscription(groupconfig.Resolve(group.GetOwn(), snap.GroupConfigs(), path))
}

// exampleRepositories returns at most one repository of each project. The repository must match patterns, must not
// match except, must be delivered to the group, and must have an image.
//
// group is the group's entry in the catalog, and is nil for headquarters.
func exampleRepositories(
	snap *catalog.Snapshot, patterns, except []string, subscription *catalogv1.Subscription, group *catalogv1.Group,
) (repos []string) {
	found := map[string]bool{} // by project
	for _, pattern := range patterns {
		for repo := range snap.Repositories(pattern) {
			project := naming.ProjectOf(repo)
			if found[project] && pattern == project+"/**" {
				break // all further matches of this pattern are in the same project
			}
			if found[project] || catalog.MatchPatterns(except, nil /* exclude */, repo) {
				continue
			}

			if isDeliveredTo(group, subscription, repo) && hasImage(snap, repo) {
				repos = append(repos, repo)
				found[project] = true
			}
		}
	}
	return repos
}

// isDeliveredTo reports whether a group's own registries get a repository. It must match both the subscription and
// the demand, which is what the group gets from its parent. The demand alone includes repositories that only the
// groups below need, and the subscription alone includes repositories that no grant allows.
func isDeliveredTo(group *catalogv1.Group, subscription *catalogv1.Subscription, repo string) bool {
	hasParent := group != nil
	if hasParent && !catalog.MatchScope(group.GetDemand(), repo) {
		return false
	}
	return catalog.MatchPatterns(subscription.GetRepositories(), subscription.GetExclude(), repo)
}

// hasImage reports whether a repository has a tag that is not deleted.
func hasImage(snap *catalog.Snapshot, repo string) bool {
	for record := range snap.Repository(repo) {
		if !record.GetDeleted() {
			return true
		}
	}
	return false
}

// servesWithoutLogin reports whether a site of a group is known to let everybody in its network pull a repository.
func servesWithoutLogin(h *treev1.SiteHealth, g *adminv1.TreeGroup, repo string) bool {
	if h.GetVersion() == "" {
		// The site has not reported since this leader was elected, so only its name and type are known.
		return false
	}

	if h.GetRegistryType() == "embedded" {
		servesNetwork := slices.ContainsFunc(g.GetMembers(), func(m *adminv1.TreeMember) bool {
			return m.GetSite() == h.GetSite() && len(m.GetRegistryUrls()) > 0
		})
		// The rules lack the list of public projects. It does not matter, since repo is only an example of a private
		// project or of pull.login.
		rules := pull.Rules{Private: h.GetPull().GetPrivate(), Login: h.GetPull().GetLogin()}
		return servesNetwork && !h.GetPullNeedsLogin() && !rules.NeedsLogin(repo)
	}

	// Another registry serves the repository without a login if it is stored in a public project there.
	var rules []rename.Rule
	for _, r := range h.GetRegistryNames() {
		rules = append(rules, rename.Rule{Match: r.GetMatch(), As: r.GetAs()})
	}
	names, _ := rename.New(rules) // a site does not start with invalid rules
	return slices.Contains(h.GetProjects().GetPublic(), naming.ProjectOf(names.Name(repo)))
}
