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

// addOpenProjects adds to each group the projects that should need a login, and that one of its sites serves without one. These
// are the projects that are private at headquarters, and those of the repositories in pull.login. sites are the reports by
// group. Only the leader of headquarters has those that it takes.
func (o *Overview) addOpenProjects(groups []*adminv1.TreeGroup, sites map[string][]*treev1.SiteHealth) {
	var private []string // as patterns
	for _, h := range sites[o.Config.Group] {
		for _, project := range h.GetProjects().GetPrivate() {
			private = append(private, project+"/**")
		}
	}
	slices.Sort(private)
	private = slices.Compact(private)
	snap := o.Node.Catalog()
	if len(private) == 0 && !pull.AnyCloses(snap.GroupConfigs()) {
		return
	}

	bySettings := map[string][]string{} // hundreds of groups have only a few different ones
	for _, group := range groups {
		stored, _ := snap.Group(group.GetGroup())
		subscription := groupconfig.Subscription(nil)
		if stored.GetOwn() != nil {
			subscription = groupconfig.Subscription(groupconfig.Resolve(stored.GetOwn(), snap.GroupConfigs(), group.GetGroup()))
		}
		setting := pull.Setting(snap.GroupConfigs(), group.GetGroup())
		login := setting.GetLogin().GetPatterns()
		isOpenOnPurpose := setting.GetPrivate() == pull.PrivateOpen
		key := fmt.Sprint(subscription.GetRepositories(), subscription.GetExclude(), stored.GetDemand(), login, isOpenOnPurpose)
		examples, known := bySettings[key]
		if !known {
			// A site may obey pull.login and serve the rest of a private project, so each kind needs its own examples.
			examples = exampleRepositories(snap, login, nil, subscription, stored)
			if !isOpenOnPurpose {
				examples = append(examples, exampleRepositories(snap, private, login, subscription, stored)...)
			}
			bySettings[key] = examples
		}
		for _, repo := range examples {
			servesOpenly := func(h *treev1.SiteHealth) bool {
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

// exampleRepositories returns for each project one repository that some patterns select, and from which a group gets an
// image. The group is nil for headquarters. Its demand also has what only the groups below it want, but it lacks what no
// grant allows.
func exampleRepositories(
	snap *catalog.Snapshot, patterns, except []string, subscription *catalogv1.Subscription, group *catalogv1.Group,
) (repos []string) {
	found := map[string]bool{} // by project
	for _, pattern := range patterns {
		for repo := range snap.Repositories(pattern) {
			project := naming.ProjectOf(repo)
			if found[project] && pattern == project+"/**" {
				break
			}
			if found[project] || catalog.MatchPatterns(except, nil, repo) {
				continue
			}
			demanded := group == nil || catalog.MatchScope(group.GetDemand(), repo)
			if demanded && catalog.MatchPatterns(subscription.GetRepositories(), subscription.GetExclude(), repo) && hasImage(snap, repo) {
				repos = append(repos, repo)
				found[project] = true
			}
		}
	}
	return repos
}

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
		return false // the site has been away since this leader was elected, so only its name and type are known
	}
	if h.GetRegistryType() == "embedded" {
		servesNetwork := slices.ContainsFunc(g.GetMembers(), func(m *adminv1.TreeMember) bool {
			return m.GetSite() == h.GetSite() && len(m.GetRegistryUrls()) > 0
		})
		// The repository needs a login in any project, or its own is private. So the public projects do not matter.
		rules := pull.Rules{Private: h.GetPull().GetPrivate(), Login: h.GetPull().GetLogin()}
		return servesNetwork && !h.GetPullNeedsLogin() && !rules.NeedsLogin(repo)
	}
	var rules []rename.Rule
	for _, r := range h.GetRegistryNames() {
		rules = append(rules, rename.Rule{Match: r.GetMatch(), As: r.GetAs()})
	}
	names, _ := rename.New(rules) // the site does not start with wrong ones
	return slices.Contains(h.GetProjects().GetPublic(), naming.ProjectOf(names.Name(repo)))
}
