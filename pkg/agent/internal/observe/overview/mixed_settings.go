package overview

import (
	"cmp"
	"maps"
	"slices"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// maxMixedSettings limits the number of differences that are listed for a group.
const maxMixedSettings = 100

// mixedSettings returns the robot accounts, retention rules and immutability rules that differ between the
// Harbors of headquarters. members are the reports of its members. A report has a list of checksums for each kind
// of setting and each project.
func mixedSettings(members []*treev1.SiteHealth) (mixed []*adminv1.MixedSetting) {
	// Collect the lists by kind and project, and then by site.
	type key struct{ kind, project string }
	lists := map[key]map[string]*treev1.HarborSettings{}
	for _, member := range onePerHarbor(members) {
		for _, list := range member.GetProjects().GetSettings() {
			k := key{list.GetKind(), list.GetProject()}
			if lists[k] == nil {
				lists[k] = map[string]*treev1.HarborSettings{}
			}
			lists[k][member.GetSite()] = list
		}
	}

	for k, bySite := range lists {
		mixed = append(mixed, compareSettings(k.kind, k.project, bySite)...)
	}

	// The kinds are in descending order, so that robots come first.
	slices.SortFunc(mixed, func(x, y *adminv1.MixedSetting) int {
		return cmp.Or(cmp.Compare(y.GetKind(), x.GetKind()), cmp.Compare(x.GetName(), y.GetName()))
	})
	return mixed[:min(len(mixed), maxMixedSettings)]
}

// onePerHarbor returns the members that have reported settings. Of those that share a Harbor, it returns only the
// first.
func onePerHarbor(members []*treev1.SiteHealth) (chosen []*treev1.SiteHealth) {
	for _, member := range members {
		if len(member.GetProjects().GetSettings()) == 0 {
			continue
		}
		hasSameHarbor := func(other *treev1.SiteHealth) bool {
			return slices.Contains(member.GetSharesRegistryWith(), other.GetSite())
		}
		if !slices.ContainsFunc(chosen, hasSameHarbor) {
			chosen = append(chosen, member)
		}
	}
	return chosen
}

// compareSettings compares the settings of one kind and one project between sites. It returns the settings
// that are missing at a site, or whose checksums differ.
func compareSettings(kind, project string, bySite map[string]*treev1.HarborSettings) (mixed []*adminv1.MixedSetting) {
	// all contains each name that any site has, with the checksum of one of those sites. It does not matter which:
	// if the sites disagree, at least one differs from it.
	all := map[string]uint32{}
	for _, list := range bySite {
		maps.Copy(all, list.GetChecksums())
	}

	for name, checksum := range all {
		// The rules of a project have no name of their own, so they are listed under the project's name.
		setting := &adminv1.MixedSetting{Kind: kind, Name: cmp.Or(name, project)}
		differs := false
		for _, site := range slices.Sorted(maps.Keys(bySite)) {
			siteChecksum, found := bySite[site].GetChecksums()[name]
			if found {
				setting.PresentAt = append(setting.PresentAt, site)
			} else {
				setting.MissingAt = append(setting.MissingAt, site)
			}
			if !found || siteChecksum != checksum {
				differs = true
			}
		}

		if differs {
			mixed = append(mixed, setting)
		}
	}
	return mixed
}
