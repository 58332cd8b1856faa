package promotion

import (
	"context"
	"slices"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/upgrade"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/diagnose"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
	"github.com/fanout-io/fanout/pkg/catalog"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// The preview of an upgrade is about the sites' programs, so it asks no registry.

// previewUpgrade is Preview for an upgrade.
func (pl *Planner) previewUpgrade(ctx context.Context, resp *adminv1.StartRolloutResponse) {
	r := resp.GetRollout()
	item := r.GetItems()[0]
	source := catalog.Ref{Repository: sourceRepository(item), Tag: item.GetSourceTag()}
	build, err := pl.readBuild(ctx, source, item.GetTarget().GetDigest())
	if err != nil {
		resp.Warnings = append(resp.Warnings, "the build could not be read for this preview: "+err.Error())
		return
	}

	resp.Versions = pl.upgradeVersions(r, build)
	resp.Preflight = pl.upgradePreflight(r, build)
}

// upgradeVersions is Versions for an upgrade.
func (pl *Planner) upgradeVersions(r *catalogv1.Rollout, build *upgrade.Build) []*adminv1.VersionChange {
	item := r.GetItems()[0]
	change := &adminv1.VersionChange{
		Ref: destinationRef(item).String(),
		To:  &adminv1.ImageVersion{Digest: item.GetTarget().GetDigest(), Version: build.Version},
	}

	sitesByGroup := pl.sitesByGroup()
	byVersion := map[string]*adminv1.VersionChange_Now{}
	for _, g := range r.GetGroups() {
		version := oldestVersion(sitesByGroup[g.GetGroup()])
		if version == "" {
			continue
		}

		now := byVersion[version]
		if now == nil {
			now = &adminv1.VersionChange_Now{Image: &adminv1.ImageVersion{Version: version}}
			byVersion[version] = now
			change.Now = append(change.Now, now)
		}
		if wave := r.GetWaves()[g.GetWave()].GetName(); !slices.Contains(now.GetWaves(), wave) {
			now.Waves = append(now.Waves, wave)
		}
		now.Groups++
	}
	return []*adminv1.VersionChange{change}
}

// oldestVersion returns the oldest version that one of the sites has reported, or "".
func oldestVersion(sites []*treev1.SiteHealth) (oldest string) {
	for _, site := range sites {
		if oldest == "" || upgrade.IsNewer(oldest, site.GetVersion()) {
			oldest = site.GetVersion()
		}
	}
	return oldest
}

// upgradePreflight is Preflight for an upgrade. CheckUpgrade names the sites that will refuse the build.
func (pl *Planner) upgradePreflight(r *catalogv1.Rollout, build *upgrade.Build) (sites []*adminv1.PreflightSite) {
	sitesByGroup := pl.sitesByGroup()
	for _, g := range r.GetGroups() {
		for _, health := range sitesByGroup[g.GetGroup()] {
			site := &adminv1.PreflightSite{
				Site:   health.GetSite(),
				Group:  health.GetGroup(),
				Wave:   r.GetWaves()[g.GetWave()].GetName(),
				State:  string(states.OfSite(health)),
				Reason: health.GetReason(),
				Shows:  make([]string, len(r.GetItems())),
			}
			if needsProgram(health, build) {
				// The size of a delta is not known before it is made.
				site.BytesMissing = build.Programs[health.GetUpgrade().GetPlatform()].Size
			}
			if overview.IsSilent(health) {
				check := diagnose.Fail("agent", "it does not answer, so its group counts as offline", pl.Doctor.FixUnreachable(site.Site))
				site.Checks = append(site.Checks, check.Message())
			}
			sites = append(sites, site)
		}
	}

	pl.addSiteWarnings(pl.Node.Catalog(), pl.Node.Health(), r, sites, nil /* shadowDetails */)
	return sites
}

func (pl *Planner) sitesByGroup() map[string][]*treev1.SiteHealth {
	byGroup := map[string][]*treev1.SiteHealth{}
	for _, site := range pl.Node.Health().Sites {
		byGroup[site.GetGroup()] = append(byGroup[site.GetGroup()], site)
	}
	return byGroup
}
