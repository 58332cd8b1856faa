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
// images is empty, it checks all images of the rollout.
//
// text is a message that names the sites that don't serve an image. It is empty if there are none. failure is
// an error with an exit code if one of those sites has failed to store the image, or refuses to serve it.
func checkImagesServed(
	ctx context.Context, c *client.Client, rollout *catalogv1.Rollout, images []*adminv1.VersionChange,
) (text string, failure error) {
	const (
		maxConcurrentCalls = 8
		maxLines           = 10
	)
	if len(images) == 0 {
		// Items are the refs that the rollout has changed. Unchanged are those that all groups had already.
		images = imagesOfItems(slices.Concat(rollout.GetItems(), rollout.GetUnchanged()))
	}

	sitesByImage := make([][]view.Site, len(images))
	var g errgroup.Group
	g.SetLimit(maxConcurrentCalls)
	for i, image := range images {
		g.Go(func() error {
			sitesByImage[i] = view.SitesOf(getSiteStates(ctx, c, image.GetRef()))
			return nil
		})
	}
	_ = g.Wait() // There are no errors. An image whose request has failed has no sites, and is left out.

	isInRollout := func(group string) bool {
		return slices.ContainsFunc(rollout.GetGroups(), func(g *catalogv1.RolloutGroup) bool { return g.GetGroup() == group })
	}

	// Write one line for each site that should serve an image and does not. The failed sites are listed first.
	var failedLines, otherLines []string
	for i, image := range images {
		for _, s := range sitesByImage[i] {
			state := states.Ref(s.State)
			// A site that has the image still does not serve it if its pull rules refuse the clients.
			refused := s.Cause == cause.PullRule
			needsImage := !state.Is(states.Unsubscribed, states.NoRegistry)
			servesImage := s.Digest == image.GetTo().GetDigest() && !refused
			if !needsImage || servesImage || !isInRollout(s.Group) {
				continue
			}

			line := screen.Clean(fmt.Sprintf("%s at %s: %s", image.GetRef(), s.Site, cmp.Or(s.Reason, s.State)))
			if state != states.Failed && !refused {
				otherLines = append(otherLines, line)
				continue
			}
			failedLines = append(failedLines, line)
			failure = &exitError{
				code: exitPartial,
				text: "not all sites serve the images of rollout " + screen.Clean(rollout.GetId()),
				hint: "To see what to do, run: fanoutctl where " + screen.Clean(image.GetRef()),
			}
		}
	}

	lines := slices.Concat(failedLines, otherLines)
	if len(lines) == 0 {
		return "", nil
	}
	if more := len(lines) - maxLines; more > 0 {
		lines = append(lines[:maxLines], fmt.Sprintf("and %d more", more))
	}
	return fmt.Sprintf("No rollout starts: rollout %s has brought these images. But some sites are not seen to serve them now:\n  %s",
		screen.Clean(rollout.GetId()), strings.Join(lines, "\n  ")), failure
}
