package promotion

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/diagnose"
	"github.com/fanout-io/fanout/pkg/agent/internal/rollout"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/budgets"
	verdicts "github.com/fanout-io/fanout/pkg/agent/internal/site/status"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree"
)

const (
	// preflightTimeout limits the time for asking all sites of a rollout whether they are ready.
	preflightTimeout = 20 * time.Second
	// readyTimeout limits the time for asking one site.
	readyTimeout = 10 * time.Second
)

// itemContent describes the content that sites need for an item of a rollout.
type itemContent struct {
	// ref is the source ref, from which the item's image is taken.
	ref catalog.Ref
	// bytes is the total size, and largest is the size of the largest blob. Both are 0 if they are not known.
	bytes, largest int64
}

// preflight holds what one call of Preflight knows about a rollout before it asks whether the sites are ready.
type preflight struct {
	*Planner
	rollout *catalogv1.Rollout
	snap    *catalog.Snapshot
	// view has the last reports of the sites.
	view tree.HealthView
	// contents has an entry for each item of the rollout.
	contents []itemContent
	// servedAt has, by site, what its registry serves now for each item.
	servedAt map[string][]*adminv1.SiteRef
	// A site in shadow mode does not change its registry, except in the repositories that takeovers name.
	takeovers []catalog.Takeover
}

// Preflight describes each site that a rollout would wait for: its state, the images that it serves now, the
// content that it lacks, and whether it is ready to receive that content. It is part of a dry run.
func (pl *Planner) Preflight(ctx context.Context, r *catalogv1.Rollout, actor string) []*adminv1.PreflightSite {
	p := pl.newPreflight(ctx, r)
	waveOf := map[string]string{}
	for _, g := range r.GetGroups() {
		waveOf[g.GetGroup()] = r.GetWaves()[g.GetWave()].GetName()
	}

	var sites []*adminv1.PreflightSite
	var needs [][]*adminv1.Need // needs[i] is the content that sites[i] needs
	shadowDetails := map[string]string{}
	for _, health := range p.view.Sites {
		wave, isInRollout := waveOf[health.GetGroup()]
		if !isInRollout || !verdicts.CountsInRollouts(health, p.view.Group(health.GetGroup()), p.view.Sites) {
			continue
		}

		served := p.servedDigests(health.GetSite())
		shadowDetails[health.GetSite()] = pl.describeShadowedTags(p.takeovers, r, health, served)
		siteNeeds, bytesMissing := p.needsOf(health, served)
		needs = append(needs, siteNeeds)
		sites = append(sites, &adminv1.PreflightSite{
			Site:         health.GetSite(),
			Group:        health.GetGroup(),
			Wave:         wave,
			State:        string(states.OfSite(health)),
			Reason:       health.GetReason(),
			Shows:        served,
			BytesMissing: bytesMissing,
		})
	}

	ready := pl.askAllReady(ctx, sites, needs, actor)
	estimateTransferTimes(r, sites, ready, budgets.NewLimits(p.snap, pl.Config.Group, p.view.Groups), pl.Env.Now())
	pl.addSiteWarnings(p.snap, p.view, r, sites, shadowDetails)
	return sites
}

// newPreflight reads the sizes of a rollout's images, and asks the sites what their registries serve now.
func (pl *Planner) newPreflight(ctx context.Context, r *catalogv1.Rollout) *preflight {
	p := &preflight{Planner: pl, rollout: r, snap: pl.Node.Catalog(), servedAt: map[string][]*adminv1.SiteRef{}}
	var sourceRefs []catalog.Ref
	for _, item := range r.GetItems() {
		ref := catalog.Ref{Repository: item.GetSourceRepository(), Tag: item.GetSourceTag()}
		sourceRefs = append(sourceRefs, ref)
		bytes, largest := pl.Content.ContentSize(ctx, item.GetSourceRepository(), item.GetTarget())
		p.contents = append(p.contents, itemContent{ref: ref, bytes: bytes, largest: largest})
	}

	for _, s := range pl.Overview.RolloutSites(ctx, false /* watch */, r) {
		// A site lists the refs of r.Items first. Those of r.Unchanged follow, and are not needed.
		p.servedAt[s.GetSite()] = s.GetRefs()[:len(r.GetItems())]
	}

	p.view = pl.Node.Health(sourceRefs...)
	p.takeovers = catalog.Takeovers(p.snap.Access())
	return p
}

// servedDigests returns, for each item of the rollout, the digest that a site serves now, or "".
func (p *preflight) servedDigests(site string) []string {
	served := make([]string, len(p.rollout.GetItems()))
	for i, ref := range p.servedAt[site] {
		served[i] = ref.GetDigest()
	}
	return served
}

// needsOf returns the content that a site needs for the rollout, and the total of the bytes that it lacks.
// served is the result of servedDigests for that site.
func (p *preflight) needsOf(health *treev1.SiteHealth, served []string) (needs []*adminv1.Need, bytesMissing int64) {
	for i, item := range p.rollout.GetItems() {
		if rollout.OnlyWatches(p.takeovers, health, item.GetRepository()) {
			continue // the site is in shadow mode, and gets nothing of this repository
		}
		need := &adminv1.Need{
			Repository: item.GetRepository(),
			Bytes:      p.missingBytes(p.snap, p.view, health, item, p.contents[i]),
			Largest:    p.contents[i].largest,
			Digest:     item.GetTarget().GetDigest(),
		}

		// Counted is the number of bytes that may count against the registry's quota. An image from another
		// repository is only mounted, but the quota counts its whole size.
		isFromOtherRepository := item.GetRepository() != item.GetSourceRepository()
		isServed := served[i] == item.GetTarget().GetDigest()
		if isFromOtherRepository && !isServed && p.Overview.Subscribes(health.GetGroup(), item.GetRepository()) {
			need.Counted = p.contents[i].bytes
		}
		bytesMissing += need.GetBytes()
		needs = append(needs, need)
	}
	return needs, bytesMissing
}

// addSiteWarnings adds warnings to each site's checks: about shadow mode, about images that are missing since
// a restore, and about freezes. It asks no site. shadowDetails has the result of describeShadowedTags for each
// site.
func (pl *Planner) addSiteWarnings(
	snap *catalog.Snapshot, view tree.HealthView, r *catalogv1.Rollout, sites []*adminv1.PreflightSite,
	shadowDetails map[string]string,
) {
	observer := rollout.NewObserver(pl.Config.Group, pl.Env.Now(), snap, rollout.FabricView{Groups: view.Groups},
		nil /* failures */)
	for _, site := range sites {
		if detail := shadowDetails[site.GetSite()]; detail != "" {
			site.Checks = append(site.Checks, diagnose.Warn("shadow mode", detail, "when all is as you want it, take the "+
				"repositories over with 'fanoutctl harbor cutover'; the rollout does not wait for this site").Message())
		}

		if refs := pl.refsNotRefilled(snap, r, site); len(refs) > 0 {
			site.Checks = append(site.Checks, diagnose.Warn("rollback", "since the restore, it lacks the previous image of "+
				phrase.List(refs, maxDetailed),
				"the rollout does not wait for that, but a rollback waits until a site has returned it").Message())
		}

		if why := observer.Frozen(r, site.GetGroup()).GetText(); why != "" {
			site.Checks = append(site.Checks, diagnose.Warn("freeze", "its tags are frozen "+why,
				"run fanoutctl thaw, or start after the freeze; until then it counts as offline").Message())
		}
	}
}

// refsNotRefilled returns the refs of a rollout whose previous image is still missing at a site, after
// headquarters was restored from a backup. A rollback would return to that previous image. The result is nil
// for sites below headquarters.
func (pl *Planner) refsNotRefilled(
	snap *catalog.Snapshot, r *catalogv1.Rollout, site *adminv1.PreflightSite,
) (refs []string) {
	if isHeadquarters := site.GetGroup() == pl.Config.Group; !isHeadquarters {
		return nil
	}
	for i, item := range r.GetItems() {
		rec, _ := snap.Get(destinationRef(item))
		previous := catalog.ShownBy(rec, site.GetGroup())
		isMissing := previous != "" && site.GetShows()[i] != previous
		if isMissing && recovery.HistoryOf(snap).IsRestored(rec, previous) {
			refs = append(refs, catalog.RefOf(rec).String())
		}
	}
	return refs
}

// askAllReady asks the sites concurrently whether they are ready, and sets their checks from the answers. It
// returns the answers in the order of the sites. The answer of a site that could not be asked is nil.
func (pl *Planner) askAllReady(
	ctx context.Context, sites []*adminv1.PreflightSite, needs [][]*adminv1.Need, actor string,
) []*adminv1.ReadyResponse {
	ctx, cancel := context.WithTimeout(ctx, preflightTimeout)
	defer cancel()

	names := make([]string, len(sites))
	ready := make([]*adminv1.ReadyResponse, len(sites))
	for i, site := range sites {
		names[i] = site.GetSite()
	}
	began := time.Now()
	answers := route.Poll(ctx, &pl.Overview.Ready, names, readyTimeout,
		func(ctx context.Context, i int) (*adminv1.ReadyResponse, error) {
			return pl.askReady(ctx, names[i], actor, needs[i])
		})

	for i, answer := range answers {
		site := sites[i]
		site.Checks = answer.Value.GetChecks()
		site.MixedSeconds = answer.Value.GetMixedSeconds()
		ready[i] = answer.Value

		if !answer.Done {
			site.Checks = []*adminv1.Check{lateCheck(time.Since(began)).Message()}
		} else if answer.Err != nil {
			site.Checks = []*adminv1.Check{pl.unreachableCheck(names[i], answer.Err).Message()}
		}
	}
	return ready
}

// lateCheck returns the check that is displayed for a site whose answer has not arrived yet.
func lateCheck(waited time.Duration) diagnose.Check {
	return diagnose.Warn("agent",
		fmt.Sprintf("it has not answered within %s", waited.Round(10*time.Millisecond)),
		"run the preview again in ten seconds: it then waits for a site that is only slow; else check its agent and "+
			"the network to it")
}

// askReady asks a site whether it is ready to receive the content in needs.
func (pl *Planner) askReady(ctx context.Context, site, actor string, needs []*adminv1.Need) (*adminv1.ReadyResponse, error) {
	if site == pl.Config.Site {
		return pl.Doctor.Readiness(ctx, needs), nil
	}
	return pl.Router.Site(ctx, site).Ready(peers.OnBehalf(ctx, actor), &adminv1.ReadyRequest{Site: site, Needs: needs})
}

// unreachableCheck returns the check that is displayed for a site if asking it has failed with err.
func (pl *Planner) unreachableCheck(site string, err error) diagnose.Check {
	switch status.Code(err) {
	case codes.Unimplemented:
		return diagnose.Unknown("agent", "its agent, or one on the route to it, has a version that does not support this check")
	case codes.DeadlineExceeded:
		return diagnose.Fail("agent", fmt.Sprintf("it did not answer within %s", readyTimeout), pl.Doctor.FixUnreachable(site))
	}
	return diagnose.Fail("agent", "it can't be asked ("+wording.Of(err)+")",
		cmp.Or(pl.Overview.ExclusionProblem(site).GetMend(), "start its agent, or fix the network to it")+
			"; else the rollout waits for it or skips it, as onOffline says")
}
