package view

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/Masterminds/semver/v3"
)

// maxAgentVersions is the number of versions that a summary names.
const maxAgentVersions = 4

// versionText returns the version that a site runs, followed by that of its package if they differ.
func (m Member) versionText() string {
	if m.PackageVersion == "" {
		return m.Version
	}
	return m.Version + " (package " + m.PackageVersion + ")"
}

// agentVersionsText returns a line that counts the sites of each version, the newest first. It returns "" if all sites
// run the same version from their packages. Sites whose version is unknown do not count.
func (t Tree) agentVersionsText() string {
	sitesByVersion := map[string][]Member{}
	hasOtherPackage := false
	for _, g := range t.Groups {
		for _, m := range g.Members {
			if m.Version != "" {
				sitesByVersion[m.Version] = append(sitesByVersion[m.Version], m)
				hasOtherPackage = hasOtherPackage || m.PackageVersion != ""
			}
		}
	}
	if len(sitesByVersion) <= 1 && !hasOtherPackage {
		return ""
	}

	list := versionList(sitesByVersion, func(i int, version string) string {
		sites := sitesByVersion[version]
		if i == 0 {
			return version + " at " + Plural(len(sites), "site") + packagesText(sites)
		}
		return fmt.Sprintf("%s at %d%s", version, len(sites), packagesText(sites))
	})
	return "Versions: " + Clean(list) + "\n"
}

// packagesText describes the packages of some sites that run one version, as far as they differ from it. It counts
// the sites of each package, unless all have the same one.
func packagesText(sites []Member) string {
	sitesByPackage := map[string][]Member{}
	for _, m := range sites {
		if m.PackageVersion != "" {
			sitesByPackage[m.PackageVersion] = append(sitesByPackage[m.PackageVersion], m)
		}
	}
	if len(sitesByPackage) == 0 {
		return ""
	}

	list := versionList(sitesByPackage, func(_ int, version string) string {
		if count := len(sitesByPackage[version]); count < len(sites) {
			return fmt.Sprintf("%s at %d", version, count)
		}
		return version
	})
	return " (package " + list + ")"
}

// versionList joins the descriptions of the newest versions in a map, and counts the other versions.
func versionList(sites map[string][]Member, describe func(i int, version string) string) string {
	versions := slices.SortedFunc(maps.Keys(sites), newestVersionFirst)
	named := versions[:min(len(versions), maxAgentVersions)]

	var parts []string
	for i, version := range named {
		parts = append(parts, describe(i, version))
	}
	if others := len(versions) - len(named); others > 0 {
		parts = append(parts, "and "+Plural(others, "other version"))
	}
	return strings.Join(parts, ", ")
}

// newestVersionFirst orders versions. Names that are no semantic versions come last.
func newestVersionFirst(a, b string) int {
	parse := func(text string) *semver.Version {
		if version, err := semver.NewVersion(text); err == nil {
			return version
		}
		return semver.New(0, 0, 0, "0" /* the lowest prerelease */, "")
	}
	return cmp.Or(parse(b).Compare(parse(a)), cmp.Compare(a, b))
}
