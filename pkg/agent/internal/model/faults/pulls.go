package faults

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/domain/pull"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// Two keys of a Group document make pulls require a login. pull.login lists patterns of repositories. pull.private
// covers every project that is not public in headquarters' Harbor. A repository that needs a login is called closed.
//
// The warnings use the sites' last reports.

// embeddedRegistry is the registry type of a site whose registry runs inside the agent.
const embeddedRegistry = "embedded"

// siteWarnings maps the text of a warning to the names of the sites or groups that it concerns, so that each
// text is printed only once.
type siteWarnings map[string][]string

// add records that the warning with the formatted text concerns the site h.
func (s siteWarnings) add(h *treev1.SiteHealth, format string, args ...any) {
	text := fmt.Sprintf(format, args...)
	s[text] = append(s[text], h.GetSite())
}

// list returns the warnings in sorted order, each followed by the names of its sites or groups.
func (s siteWarnings) list() (out []string) {
	for _, text := range slices.Sorted(maps.Keys(s)) {
		out = append(out, text+": "+phrase.List(s[text], maxNamesInWarning))
	}
	return out
}

// PullRules returns the warnings about the settings that require a login for pulls. It names the sites that
// can't enforce the login, and the sites at which no pull account is valid.
func (f Fabric) PullRules(sites []*treev1.SiteHealth) []string {
	configs := f.snap.GroupConfigs()
	table := pull.TableOf(f.snap.Access())
	headquarters := f.headquarters()

	found := siteWarnings{}
	hasHarbor := false // whether headquarters has a Harbor
	for _, site := range sites {
		registryType := site.GetRegistryType()
		if site.GetGroup() == headquarters && registryType == registry.TypeHarbor {
			hasHarbor = true
		}
		if !hasRegistry(site) || !pull.RequiresLogin(pull.Setting(configs, site.GetGroup())) {
			continue
		}

		validHere := func(a *catalogv1.PullAccount) bool { return pull.ValidAt(a, site.GetGroup()) }
		isHarborBelow := registryType == registry.TypeHarbor && site.GetGroup() != headquarters
		switch {
		case registryType != embeddedRegistry && registryType != registry.TypeHarbor:
			found.add(site, "pull: fanout can't require a login at the registries of these sites, so do that in each registry")
		case !hasReported(site):
			found.add(site, "pull: these sites have not reported, and stay open if their agents are too old")
		case isTooOldForLogins(site):
			found.add(site, "pull: these sites are too old to require a login, and stay open until they are upgraded")
		case isHarborBelow && !site.GetPull().GetMayMakePrivate():
			found.add(site, "pull: these sites have not reported the right to make projects private, so public ones stay public; "+
				"run 'fanoutctl harbor setup --follow-private' there")
		case registryType == embeddedRegistry && !slices.ContainsFunc(table.Accounts, validHere):
			found.add(site, "pull: no pull account is valid at these sites, so their nodes can't pull what needs a login; "+
				"create one with 'fanoutctl pull-account create'")
		}
	}

	w := append(found.list(), f.ignoredLogins()...)
	if pull.NeedsProjects(configs) && !hasHarbor {
		w = append(w, "pull.private: headquarters has no Harbor, so no project is public, and all repositories need a login; "+
			"to name some, use pull.login")
	}
	return w
}

// ignoredLogins returns the warnings about lists in pull.login that have no effect at some groups, because a
// group uses only the first list that applies to it.
func (f Fabric) ignoredLogins() []string {
	found := siteWarnings{}
	for _, g := range f.groups {
		first, ignored := pull.IgnoredLogins(f.snap.GroupConfigs(), g.Path)
		for _, name := range ignored {
			text := fmt.Sprintf("Group %s: pull.login closes nothing at these groups, because they use only the list of "+
				"Group %s; add the patterns there", name, first)
			found[text] = append(found[text], g.Path)
		}
	}
	return found.list()
}

// NewLogins returns the warnings about images that need a login because of a change. before is the catalog
// without the change, and f has the catalog with it. Only embedded registries and Harbors below headquarters are
// considered.
func (f Fabric) NewLogins(before *catalog.Snapshot, sites []*treev1.SiteHealth) []string {
	oldTable := pull.TableOf(before.Access())
	newTable := pull.TableOf(f.snap.Access())
	// The accounts do not matter here, and there may be hundreds of them.
	oldTable.Accounts = nil
	newTable.Accounts = nil

	found := siteWarnings{}
	// Hundreds of groups have only a few different changes of their rules, so cache the result for each
	// change.
	closedByChange := map[string][]string{}
	for _, site := range sites {
		isEmbedded := site.GetRegistryType() == embeddedRegistry
		isHarborBelow := site.GetRegistryType() == registry.TypeHarbor && site.GetGroup() != f.headquarters()
		if !isEmbedded && !isHarborBelow {
			continue
		}

		oldRules := oldTable.For(before.GroupConfigs(), site.GetGroup())
		newRules := newTable.For(f.snap.GroupConfigs(), site.GetGroup())
		changeKey := fmt.Sprint(oldRules.Private, oldRules.Login, newRules.Private, newRules.Login)
		if _, known := closedByChange[changeKey]; !known {
			closedByChange[changeKey] = f.closedProjects(oldRules, newRules)
		}

		if closed := closedByChange[changeKey]; len(closed) > 0 {
			found.add(site, "pull: this requires a login for images in %s; nodes pull the pause image and those of other registries "+
				"without a pod's secret, so they may need 'fanoutctl mirror --pull-account' at these sites",
				phrase.List(closed, maxNamesInWarning))
		}
		if isEmbedded && newRules.Private && !oldRules.Private {
			found.add(site, "pull.private: this also closes a site's own images, unless their project is public at headquarters; "+
				"pull accounts must include them at these sites")
		}
	}
	return found.list()
}

// closedProjects returns the sorted names of the projects in which some repository needs a login with
// newRules, but not with oldRules.
func (f Fabric) closedProjects(oldRules, newRules pull.Rules) []string {
	closed := map[string]bool{}
	for repo := range f.snap.Repositories("**") {
		if newRules.NeedsLogin(repo) && !oldRules.NeedsLogin(repo) {
			project, _, _ := strings.Cut(repo, "/")
			closed[project] = true
		}
	}
	return slices.Sorted(maps.Keys(closed))
}

// PullAccount returns the warnings about the change of a pull account from before to after. before is nil if
// the account is new, and after is nil if it is revoked.
//
// Most warnings concern Harbor, in which a robot account implements the pull account. Harbor does not follow a
// change until somebody runs "fanoutctl harbor setup".
func (f Fabric) PullAccount(before, after *catalogv1.PullAccount, sites []*treev1.SiteHealth) []string {
	var w warnings
	w.checkPatterns("groups", after.GetGroups(), f.noGroupWarning)
	w.checkPatterns("repositories", after.GetRepositories(), f.noRepositoryWarning)

	found := siteWarnings{}
	for _, site := range sites {
		switch site.GetRegistryType() {
		case registry.TypeHarbor:
			if text := f.robotWarning(before, after, site.GetGroup()); text != "" {
				found.add(site, "%s", text)
			}
		case embeddedRegistry:
			if pull.ValidAt(after, site.GetGroup()) && isTooOldForLogins(site) {
				found.add(site, "these sites are too old for pull accounts")
			}
		}
	}
	return append(w, found.list()...)
}

// robotWarning returns what the change of a pull account from before to after means for the robot in a Harbor of
// the given group. It returns the first warning that applies, or "".
func (f Fabric) robotWarning(before, after *catalogv1.PullAccount, group string) string {
	needsRobot := pull.ValidAt(after, group)
	isRotating := len(after.GetSecrets()) > 1 // An account has two secrets during a rotation.
	if needsRobot && isRotating {
		return "a robot has only one secret, so the old one ends when you run 'fanoutctl harbor setup --pull-account'; " +
			"do that when the clusters of these sites change their pull secret"
	}

	// Headquarters' Harbor may have a robot of this name even if the account is not valid there.
	atHeadquarters := group == f.headquarters()
	losesSecret := after != nil && len(after.GetSecrets()) < len(before.GetSecrets())
	if losesSecret && (needsRobot || atHeadquarters) {
		return "a robot that has the removed secret keeps it until you run 'fanoutctl harbor setup --pull-account'; " +
			"'fanoutctl status' says which of these sites need that"
	}
	if needsRobot {
		return "Harbor does not follow by itself; run 'fanoutctl harbor setup --pull-account' at these sites"
	}

	// The account is not valid in this group now, but a robot may remain.
	isRevoked := before != nil && after == nil
	if isRevoked && atHeadquarters {
		return "if headquarters' Harbor has a robot of this name, it keeps working until you disable it there; " +
			"'fanoutctl harbor setup' does that if --pull-account has named it before"
	}
	if pull.ValidAt(before, group) {
		return "a robot of this name keeps working in Harbor until you run 'fanoutctl harbor setup' at these sites"
	}
	return ""
}

// hasReported reports whether a site has sent a report. Every report has the version of the agent.
func hasReported(h *treev1.SiteHealth) bool { return h.GetVersion() != "" }

// isTooOldForLogins reports whether the agent of a site is known not to support logins for pulls. An agent that
// supports them includes the field Pull in its report.
func isTooOldForLogins(h *treev1.SiteHealth) bool { return hasReported(h) && h.GetPull() == nil }

// hasRegistry reports whether a site is known to have a registry. A witness has none.
func hasRegistry(h *treev1.SiteHealth) bool {
	return h.GetRegistryType() != "" && h.GetRegistryType() != "none"
}
