package promotion

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/internal/feature"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/names/upgraderef"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/internal/upgrade"
	"github.com/fanout-io/fanout/pkg/agent/internal/rollout"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/transfer"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// maxNamedSites is the largest number of sites that a warning about an upgrade names.
const maxNamedSites = 20

// CheckUpgrade refuses an upgrade of fanout that no site would take, and returns warnings about the sites that will
// not. It does nothing for other rollouts. Only the sites decide whom they trust: these checks just say it early.
func (pl *Planner) CheckUpgrade(ctx context.Context, r *catalogv1.Rollout) (warnings []string, err error) {
	if !upgraderef.InRollout(r) {
		return nil, nil
	}
	if snap := pl.Node.Catalog(); snap.Level() < feature.Upgrades {
		advice := feature.Advice(snap.Members(), feature.Upgrades, "upgrade all members of headquarters by package first")
		return nil, status.Error(codes.FailedPrecondition, "upgrades through the tree are not possible yet: "+advice)
	}
	if slices.ContainsFunc(r.GetPlan().GetWaves(), (*catalogv1.Wave).GetAwaitHealthy) {
		return nil, status.Error(codes.FailedPrecondition,
			"no cluster runs an upgrade of fanout, and each site has its own trial: remove 'await' from the plan")
	}
	if len(r.GetItems()) > 1 {
		return nil, nil // The catalog refuses that.
	}

	item := r.GetItems()[0]
	source := catalog.Ref{Repository: item.GetSourceRepository(), Tag: item.GetSourceTag()}
	build, err := pl.readBuild(ctx, source, item.GetTarget().GetDigest())
	if err == nil {
		err = pl.checkBuild(ctx, build)
	}
	if err == nil {
		warnings, err = pl.checkSitesFor(build)
	}
	if err != nil {
		return nil, status.Errorf(codes.FailedPrecondition, "%s can't be promoted: %v", source, err)
	}
	return warnings, nil
}

// isTakenBackAnywhere reports whether an item is an upgrade to a build that a site has taken back. A new rollout makes
// the site try it again.
func (pl *Planner) isTakenBackAnywhere(item *catalogv1.RolloutItem) bool {
	if !upgraderef.Is(item.GetRepository(), item.GetTag()) {
		return false
	}
	return slices.ContainsFunc(pl.Node.Health().Sites, func(site *treev1.SiteHealth) bool {
		report := site.GetUpgrade()
		return report.GetState() == treev1.Upgrade_STATE_TAKEN_BACK && report.GetDigest() == item.GetTarget().GetDigest()
	})
}

// readBuild reads a build of a ref. Another member may have to provide it, since this one can be a witness.
func (pl *Planner) readBuild(ctx context.Context, ref catalog.Ref, digest string) (*upgrade.Build, error) {
	manifest, err := pl.Content.ReadManifest(ctx, ref.Repository, digest)
	if err != nil {
		request := transfer.Request{Repository: ref.Repository, Tag: ref.Tag, Root: digest}
		manifest, err = pl.Sites.ManifestFromPeers(ctx, request.Purpose(), digest)
	}
	if err != nil {
		return nil, err
	}
	return upgrade.ParseBuild(manifest.Content)
}

// checkBuild refuses a build without a signature, and one that is older than the final build.
func (pl *Planner) checkBuild(ctx context.Context, build *upgrade.Build) error {
	if len(build.Envelope.Signatures) == 0 {
		return fmt.Errorf("%w: run 'fanoutctl upgrade sign', and push it again", upgrade.ErrUnsigned)
	}

	ref := catalog.Ref{Repository: upgraderef.Repository, Tag: upgraderef.Tag}
	rec, _ := pl.Node.Catalog().Get(ref)
	if digest := catalog.TagDigest(rec); digest != "" {
		final, err := pl.readBuild(ctx, ref, digest)
		if err == nil && upgrade.IsNewer(final.Version, build.Version) {
			return fmt.Errorf("version %s is older than %s, which is final", build.Version, final.Version)
		}
	}
	return nil
}

// checkSitesFor returns a warning for each reason why sites will not take a build. It fails if none would.
func (pl *Planner) checkSitesFor(build *upgrade.Build) (warnings []string, err error) {
	sitesByReason := map[string][]string{}
	anyTakesUpgrades := false
	anyIsNotNewer := false
	for _, site := range pl.Node.Health().Sites {
		if site.GetVersion() == "" || states.OfSite(site) == states.SiteUnknown {
			continue // The preview lists it as not ready.
		}

		takesUpgrades, reason := pl.whyNotUpgraded(site, build)
		if reason != "" {
			sitesByReason[reason] = append(sitesByReason[reason], site.GetSite())
		}
		if takesUpgrades {
			anyTakesUpgrades = true
			anyIsNotNewer = anyIsNotNewer || !upgrade.IsNewer(site.GetVersion(), build.Version)
		}
	}

	if !anyTakesUpgrades {
		return nil, fmt.Errorf("no site takes upgrades: install your public key as %s, as docs/upgrade.md says", upgrade.KeysFile)
	}
	if !anyIsNotNewer {
		return nil, fmt.Errorf("version %s is older than the version of each site, and no site goes back to it", build.Version)
	}

	for _, reason := range slices.Sorted(maps.Keys(sitesByReason)) {
		sites := phrase.List(slices.Sorted(slices.Values(sitesByReason[reason])), maxNamedSites)
		warnings = append(warnings, fmt.Sprintf("%s will not be upgraded: %s", sites, reason))
	}
	return append(warnings, pl.warnOfMissingBases(build)...), nil
}

// warnOfMissingBases names the sites that will fetch the whole program, since no site above them has their own.
func (pl *Planner) warnOfMissingBases(build *upgrade.Build) (warnings []string) {
	sitesByGroup := pl.sitesByGroup()
	sitesByVersion := map[string][]string{}
	for group, sites := range sitesByGroup {
		for _, site := range sites {
			fetchesOverLink := group != pl.Config.Group && needsProgram(site, build)
			if fetchesOverLink && !pl.hasBaseAbove(site, sitesByGroup) {
				sitesByVersion[site.GetVersion()] = append(sitesByVersion[site.GetVersion()], site.GetSite())
			}
		}
	}

	for _, version := range slices.Sorted(maps.Keys(sitesByVersion)) {
		sites := phrase.List(slices.Sorted(slices.Values(sitesByVersion[version])), maxNamedSites)
		warnings = append(warnings, fmt.Sprintf("%s will fetch the whole program: to send a delta instead, first push the build "+
			"that runs there as %s:%s", sites, upgraderef.Repository, version))
	}
	return warnings
}

// needsProgram reports whether a site takes upgrades, and has yet to fetch the program of a build.
func needsProgram(site *treev1.SiteHealth, build *upgrade.Build) bool {
	report := site.GetUpgrade()
	isStaged := report.GetVersion() == build.Version && report.GetState() == treev1.Upgrade_STATE_STAGED
	return report != nil && !isStaged && upgrade.IsNewer(build.Version, site.GetVersion())
}

// hasBaseAbove reports whether headquarters' registry, or a machine above a site, has the program that the site runs.
func (pl *Planner) hasBaseAbove(site *treev1.SiteHealth, sitesByGroup map[string][]*treev1.SiteHealth) bool {
	version := site.GetVersion()
	rec, _ := pl.Node.Catalog().Get(catalog.Ref{Repository: upgraderef.Repository, Tag: version})
	if catalog.ShownBy(rec, pl.Config.Group) != "" {
		return true
	}

	hasProgram := func(other *treev1.SiteHealth) bool {
		hasVersion := other.GetVersion() == version || other.GetUpgrade().GetPackageVersion() == version
		return hasVersion && other.GetUpgrade().GetPlatform() == site.GetUpgrade().GetPlatform()
	}
	for group := grouppath.Parent(site.GetGroup()); group != ""; group = grouppath.Parent(group) {
		if slices.ContainsFunc(sitesByGroup[group], hasProgram) {
			return true
		}
	}
	return false
}

// whyNotUpgraded returns why a site will not take a build, or "" if it should. takesUpgrades is false if it takes none at all.
func (pl *Planner) whyNotUpgraded(site *treev1.SiteHealth, build *upgrade.Build) (takesUpgrades bool, reason string) {
	if why := rollout.WhyNoUpgrades(site, pl.Overview.Subscribes(site.GetGroup(), upgraderef.Repository)); why != nil {
		return false, why.GetText() + "; its whole group waits for it, and counts as offline"
	}
	if upgrade.IsNewer(site.GetVersion(), build.Version) {
		return true, "it runs a newer version"
	}

	platform := site.GetUpgrade().GetPlatform()
	if _, hasProgram := build.Programs[platform]; !hasProgram {
		return true, "the build has no program for " + platform + ", so its group will fail"
	}

	var keys []upgrade.KeyID
	for _, id := range site.GetUpgrade().GetKeys() {
		keys = append(keys, upgrade.KeyID(id))
	}
	if !build.Names(keys) {
		return true, "no installed key has signed the build, so the group will fail"
	}
	return true, ""
}
