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
	// privatePatterns contains a pattern for each project that is private in a registry of this agent's group.
	var privatePatterns []string
	for _, h := range sites[o.Config.Group] {
		for _, project := range h.GetProjects().GetPrivate() {
			privatePatterns = append(privatePatterns, project+"/**")
		}
	}
	slices.Sort(privatePatterns)
	privatePatterns = slices.Compact(privatePatterns)

	snap := o.Node.Catalog()
	if len(privatePatterns) == 0 && !pull.AnyRequiresLogin(snap.GroupConfigs()) {
		return
	}

	// One example repository stands for each project. The examples are cached by the settings that select
	// them, because hundreds of groups have only a few different settings.
	examplesBySettings := map[string][]string{}
	for _, group := range groups {
		catalogGroup, _ := snap.Group(group.GetGroup())

		// Find the group's subscription. It needs Own, the values from the group's configuration. If the
		// group's agents are too old to report them, use the default subscription.
		subscription := groupconfig.Subscription(nil)
		if catalogGroup.GetOwn() != nil {
			resolved := groupconfig.Resolve(catalogGroup.GetOwn(), snap.GroupConfigs(), group.GetGroup())
			subscription = groupconfig.Subscription(resolved)
		}

		setting := pull.Setting(snap.GroupConfigs(), group.GetGroup())
		loginPatterns := setting.GetLogin().GetPatterns()
		isOpenOnPurpose := setting.GetPrivate() == pull.PrivateOpen
		key := fmt.Sprint(subscription.GetRepositories(), subscription.GetExclude(), catalogGroup.GetDemand(), loginPatterns, isOpenOnPurpose)
		examples, known := examplesBySettings[key]
		if !known {
			// Take separate examples for pull.login and for the private projects. A site may require a login
			// for the repositories in pull.login, and still serve the rest of a private project without one.
			examples = exampleRepositories(snap, loginPatterns, nil /* except */, subscription, catalogGroup)
			if !isOpenOnPurpose {
				examples = append(examples, exampleRepositories(snap, privatePatterns, loginPatterns, subscription, catalogGroup)...)
			}
			examplesBySettings[key] = examples
		}

		for _, repo := range examples {
			servesOpenly := func(h *treev1.SiteHealth) bool {
				// The public side of a mixed project is already listed as a problem of its own.
				hasOwnProblem := isPublicInMixed(group, h.GetSite(), naming.ProjectOf(repo))
				return !hasOwnProblem && servesWithoutLogin(h, group, repo)
			}
			if slices.ContainsFunc(sites[group.GetGroup()], servesOpenly) {
				group.OpenProjects = append(group.OpenProjects, naming.ProjectOf(repo))
			}
		}

		slices.Sort(group.OpenProjects)
		group.OpenProjects = slices.Compact(group.OpenProjects)
	}
}

// exampleRepositories returns at most one repository of each project. The repository must:
//
//   - match patterns, and not match except
//   - match the group's demand, which is the set of repositories that the group gets from its parent
//   - match subscription
//   - have an image
//
// Neither the demand nor the subscription is enough alone. The demand includes repositories that only the
// groups below need, and the subscription includes repositories that no grant allows.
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

			demanded := group == nil || catalog.MatchScope(group.GetDemand(), repo)
			if !demanded || !catalog.MatchPatterns(subscription.GetRepositories(), subscription.GetExclude(), repo) {
				continue
			}
			if hasImage(snap, repo) {
				repos = append(repos, repo)
				found[project] = true
			}
		}
	}
	return repos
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
		// A repository needs a login if it matches Login, or if its project is private. So the list of public
		// projects does not matter here.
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
