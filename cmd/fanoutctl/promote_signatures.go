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
		// reportEarlierRollout prints the earlier rollout, and returns its result as an error with an exit code.
		rolloutErr := a.reportEarlierRollout(ctx, c, p, earlier)
		return a.finishPromotion(ctx, c, p, earlier, rolloutErr)
	}

	// Wait for the signatures first. Otherwise the output would report that a site does not serve the image,
	// although the site is only receiving a signature.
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
// It returns the sites that lack a part then, because they are offline or have failed.
func (a *app) awaitImageSignatures(
	ctx context.Context, c *client.Client, rollout *catalogv1.Rollout, image *adminv1.VersionChange,
) ([]*adminv1.SiteRef, error) {
	// The wait covers only the sites that are in the rollout, have something pending, and should have this image.
	needsNoWait := func(s *adminv1.SiteRef) bool {
		isPending := states.Of(s).Is(states.Waiting, states.Delivering, states.Failed)
		wantsImage := s.GetWant() == image.GetTo().GetDigest()
		needsWait := isGroupInRollout(rollout, s.GetGroup()) && isPending && wantsImage
		return !needsWait
	}
	isStillReceiving := func(s *adminv1.SiteRef) bool { return !s.GetOffline() && !isStuck(s) }

	printedNote := false
	for {
		// Reported asks for the sites' latest reports, so that the poll does not contact each site.
		resp, err := client.ReceiveOne(ctx, c.Where, &adminv1.WhereRequest{Ref: image.GetRef(), Reported: true})
		lacking := slices.DeleteFunc(resp.GetSites(), needsNoWait)

		// NoRoot is set if the agent's group has no leader. The agent then does not have the current state of
		// the other sites.
		isCurrent := err == nil && resp.GetNoRoot() == ""
		switch {
		case status.Code(err) == codes.NotFound:
			return nil, nil // The ref was deleted in the meantime.
		case err != nil && !client.IsUnavailable(err) && ctx.Err() == nil:
			// Waiting does not repair this error.
			return nil, err
		case !isCurrent:
			// The agent is unavailable or has no leader, so ask again after the sleep. If ctx has ended, the sleep
			// notices that.
		case !slices.ContainsFunc(lacking, isStillReceiving):
			// The remaining sites, if any, are offline or need a person's help, so stop waiting.
			return lacking, nil
		case !printedNote:
			printedNote = true
			fmt.Fprintf(a.stderr, "Waiting for %s with its signatures at %s\n",
				screen.Clean(image.GetRef()), formatSitesOf(lacking))
		}

		if !wait.Sleep(ctx, sitePollInterval) {
			return nil, context.Cause(ctx)
		}
	}
}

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
