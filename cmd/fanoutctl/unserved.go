package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// checkImagesServed checks whether the sites of a rollout that has succeeded still serve the given images. If
// images is empty, it checks all images of the rollout. A promotion calls it when it starts no new rollout,
// because this earlier one has already brought its images.
//
// text is a message that names the sites that don't serve an image. It is empty if there are none. failure is
// an error with an exit code if one of those sites has failed to store the image, or refuses to serve it.
func checkImagesServed(
	ctx context.Context, c *client.Client, rollout *catalogv1.Rollout, images []*adminv1.VersionChange,
) (text string, failure error) {
	if len(images) == 0 {
		// Items are the refs that the rollout has changed. Unchanged are those that all groups had already.
		images = imagesOfItems(slices.Concat(rollout.GetItems(), rollout.GetUnchanged()))
	}
	sitesByImage := fetchSitesByImage(ctx, c, images)

	var failedLines, otherLines []string
	var lastFailedRef string
	for i, image := range images {
		for _, site := range sitesByImage[i] {
			if !shouldServeRollout(site, rollout) || siteServes(site, image.GetTo().GetDigest()) {
				continue
			}

			line := screen.Clean(fmt.Sprintf("%s at %s: %s", image.GetRef(), site.Site, cmp.Or(site.Reason, site.State)))
			if states.Ref(site.State) == states.Failed || refusesPulls(site) {
				failedLines = append(failedLines, line)
				lastFailedRef = image.GetRef()
			} else {
				otherLines = append(otherLines, line)
			}
		}
	}

	// The failed sites come first, because a long list is cut off.
	text = describeUnserved(rollout.GetId(), slices.Concat(failedLines, otherLines))
	if len(failedLines) == 0 {
		return text, nil
	}
	return text, &exitError{
		code: exitPartial,
		text: "not all sites serve the images of rollout " + screen.Clean(rollout.GetId()),
		hint: "To see what to do, run: fanoutctl where " + screen.Clean(lastFailedRef),
	}
}

// fetchSitesByImage returns the state of each image at all sites, in the order of images. An image whose request
// has failed has no sites.
func fetchSitesByImage(ctx context.Context, c *client.Client, images []*adminv1.VersionChange) [][]view.Site {
	const maxConcurrentCalls = 8

	sitesByImage := make([][]view.Site, len(images))
	var g errgroup.Group
	g.SetLimit(maxConcurrentCalls)
	for i, image := range images {
		g.Go(func() error {
			sitesByImage[i] = view.SitesOf(getSiteStates(ctx, c, image.GetRef()))
			return nil
		})
	}
	_ = g.Wait() // No goroutine returns an error.
	return sitesByImage
}

// shouldServeRollout reports whether a site subscribes to the image, has a registry, and is in a group of the
// rollout.
func shouldServeRollout(site view.Site, rollout *catalogv1.Rollout) bool {
	if states.Ref(site.State).Is(states.Unsubscribed, states.NoRegistry) {
		return false
	}
	return slices.ContainsFunc(rollout.GetGroups(), func(g *catalogv1.RolloutGroup) bool { return g.GetGroup() == site.Group })
}

// siteServes reports whether clients can pull the image with the given digest from a site.
func siteServes(site view.Site, digest string) bool {
	return site.Digest == digest && !refusesPulls(site)
}

// refusesPulls reports whether the pull rules of a site refuse its clients. The site may have the image all the same.
func refusesPulls(site view.Site) bool { return site.Cause == cause.PullRule }

// describeUnserved returns the message with the first few lines about the sites, or "" if there are no lines.
func describeUnserved(rolloutID string, lines []string) string {
	const maxLines = 10

	if len(lines) == 0 {
		return ""
	}
	if more := len(lines) - maxLines; more > 0 {
		lines = append(lines[:maxLines], fmt.Sprintf("and %d more", more))
	}
	return fmt.Sprintf("No rollout starts: rollout %s has brought these images. But some sites are not seen to serve them now:\n  %s",
		screen.Clean(rolloutID), strings.Join(lines, "\n  "))
}
