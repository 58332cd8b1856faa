package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/catalog"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// A rollout waits only for the signatures that its images had when it started. But a promotion can also name
// an image that was promoted earlier and signed later. No new rollout delivers such an image, so the functions
// in this file wait for its signatures.

// finishPromotion returns the final result of a promotion, given the result of its rollout. It applies
// --skip-offline, and then waits for the signatures of the images that were promoted earlier.
func (a *app) finishPromotion(
	ctx context.Context, c *client.Client, p *promotion, started *adminv1.StartRolloutResponse, rolloutErr error,
) error {
	if err := a.applySkipOffline(ctx, c, p, started, rolloutErr); err != nil {
		return err
	}
	return a.awaitEarlierSignatures(ctx, c, p, started)
}

// finishExisting handles a promotion whose rollout an earlier command has started. It prints that rollout, and
// returns the result of the promotion.
func (a *app) finishExisting(ctx context.Context, c *client.Client, p *promotion, earlier *adminv1.StartRolloutResponse) error {
	if earlier.GetRollout().GetPhase() != catalog.RolloutSucceeded {
		// Use the same order as for a new rollout: first its result, and then the signatures.
		rolloutErr := a.reportEarlierRollout(ctx, c, p, earlier)
		return a.finishPromotion(ctx, c, p, earlier, rolloutErr)
	}

	// The rollout has succeeded, so wait for the signatures first. Otherwise the output would report that a site
	// does not serve the image, although the site is only receiving a signature.
	signaturesErr := a.awaitEarlierSignatures(ctx, c, p, earlier)
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}

	rolloutErr := a.reportEarlierRollout(ctx, c, p, earlier)
	rolloutErr = a.applySkipOffline(ctx, c, p, earlier, rolloutErr)
	return cmp.Or(rolloutErr, signaturesErr)
}

// awaitEarlierSignatures waits until the images that were promoted earlier are at the sites with their signatures. It
// returns an error if a site still lacks a part, unless --skip-offline excuses that site. It does nothing
// without --wait, or in a dry run.
func (a *app) awaitEarlierSignatures(ctx context.Context, c *client.Client, p *promotion, started *adminv1.StartRolloutResponse) error {
	if !p.wait || p.req.GetDryRun() {
		return nil
	}

	for _, image := range imagesPromotedBefore(started) {
		lacking, err := a.awaitImageSignatures(ctx, c, started.GetRollout(), image)
		if err != nil {
			return err
		}

		isOnline := func(s *adminv1.SiteRef) bool { return !s.GetOffline() }
		ref := screen.Clean(image.GetRef())
		switch {
		case len(lacking) == 0:
			// All sites have the whole image.
		case p.req.GetSkipOffline() && !slices.ContainsFunc(lacking, isOnline):
			fmt.Fprintf(a.stderr, "Not seen to have %s with its signatures (offline): %s\n", ref, formatSitesOf(lacking))
		default:
			return &exitError{
				code: exitPartial,
				text: fmt.Sprintf("not all sites have %s with its signatures: %s", ref, formatSitesOf(lacking)),
				hint: "To see the reason, run: fanoutctl where " + ref,
			}
		}
	}
	return nil
}

// imagesPromotedBefore returns the images of a promotion that no new rollout delivers, because they were
// promoted earlier.
func imagesPromotedBefore(started *adminv1.StartRolloutResponse) []*adminv1.VersionChange {
	rollout := started.GetRollout()
	switch {
	case !started.GetExisting():
		// A new rollout lists as unchanged the refs that all groups serve already.
		return imagesOfItems(rollout.GetUnchanged())
	case len(started.GetVersions()) > 0:
		// The rollout exists already. Versions has the images that this command names, which may be more or fewer
		// than that rollout has.
		return started.GetVersions()
	}
	// The rollout exists already, so all its images were promoted earlier.
	return imagesOfItems(slices.Concat(rollout.GetItems(), rollout.GetUnchanged()))
}

// imagesOfItems returns the ref and the target digest of each item of a rollout.
func imagesOfItems(items []*catalogv1.RolloutItem) (images []*adminv1.VersionChange) {
	for _, item := range items {
		images = append(images, &adminv1.VersionChange{
			Ref: item.GetRepository() + ":" + item.GetTag(),
			To:  &adminv1.ImageVersion{Digest: item.GetTarget().GetDigest()},
		})
	}
	return images
}

// awaitImageSignatures waits until no site of a rollout is still receiving a part of an image, such as a signature.
// It returns the sites that lack a part then, because they are offline or need a person's help.
func (a *app) awaitImageSignatures(
	ctx context.Context, c *client.Client, rollout *catalogv1.Rollout, image *adminv1.VersionChange,
) ([]*adminv1.SiteRef, error) {
	printedNote := false
	for {
		sites, isKnown, err := pollSiteStates(ctx, c, image.GetRef())
		if err != nil {
			return nil, err
		}

		if isKnown {
			lacking := sitesLackingImage(sites, rollout, image)
			if !slices.ContainsFunc(lacking, isStillReceiving) {
				return lacking, nil
			}
			if !printedNote {
				printedNote = true
				fmt.Fprintf(a.stderr, "Waiting for %s with its signatures at %s\n",
					screen.Clean(image.GetRef()), formatSitesOf(lacking))
			}
		}

		if !wait.Sleep(ctx, sitePollInterval) {
			return nil, context.Cause(ctx)
		}
	}
}

// pollSiteStates returns the state of a ref at each site. If isKnown is false, the caller should ask again
// later. It returns an error only if waiting does not repair it.
func pollSiteStates(ctx context.Context, c *client.Client, ref string) (_ []*adminv1.SiteRef, isKnown bool, _ error) {
	// Reported asks for the sites' latest reports, so that the poll does not contact each site.
	resp, err := client.ReceiveOne(ctx, c.Where, &adminv1.WhereRequest{Ref: ref, Reported: true})
	if err == nil {
		// Without a leader in its group, the agent does not have the current state of the other sites.
		hasLeader := resp.GetNoRoot() == ""
		return resp.GetSites(), hasLeader, nil
	}

	switch {
	case status.Code(err) == codes.NotFound:
		return nil, true, nil // The ref was deleted in the meantime, so no site lacks it.
	case client.IsUnavailable(err):
		return nil, false, nil
	case ctx.Err() != nil:
		return nil, false, nil // The caller reports why ctx has ended.
	}
	return nil, false, err
}

// sitesLackingImage returns those sites of a rollout that should have the image, and still lack a part of it.
func sitesLackingImage(
	sites []*adminv1.SiteRef, rollout *catalogv1.Rollout, image *adminv1.VersionChange,
) (lacking []*adminv1.SiteRef) {
	for _, s := range sites {
		wantsImage := s.GetWant() == image.GetTo().GetDigest()
		isPending := states.Of(s).Is(states.Waiting, states.Delivering, states.Failed)
		if isGroupInRollout(rollout, s.GetGroup()) && wantsImage && isPending {
			lacking = append(lacking, s)
		}
	}
	return lacking
}

// isStillReceiving reports whether a site that lacks a ref will get it without a person's help.
func isStillReceiving(s *adminv1.SiteRef) bool { return !s.GetOffline() && !isStuck(s) }

// isGroupInRollout reports whether the group with this path takes part in the rollout.
func isGroupInRollout(rollout *catalogv1.Rollout, path string) bool {
	return slices.ContainsFunc(rollout.GetGroups(), func(g *catalogv1.RolloutGroup) bool { return g.GetGroup() == path })
}

// formatSitesOf lists the names of the sites for a message.
func formatSitesOf(list []*adminv1.SiteRef) string {
	var names []string
	for _, s := range list {
		names = append(names, s.GetSite())
	}
	return formatSiteNames(names)
}
