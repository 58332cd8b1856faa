package main

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// reportActiveRollout is reportEarlierRollout for an earlier rollout that has not ended. With --wait, it
// follows the rollout to its end, except in a dry run. Otherwise it prints the current state.
func (a *app) reportActiveRollout(ctx context.Context, c *client.Client, p *promotion, earlier *adminv1.StartRolloutResponse) error {
	rollout := earlier.GetRollout()
	id := screen.Clean(rollout.GetId())
	state := describeActivePhase(rollout.GetPhase(), id)
	if release := rollout.GetRelease(); release != nil {
		name := screen.Clean(release.GetName() + " " + release.GetVersion())
		fmt.Fprintf(a.stderr, "Release %s was applied before; its rollout %s %s.\n", name, id, state)
	} else {
		fmt.Fprintf(a.stderr, "These images were promoted before; their rollout %s %s.\n", id, state)
	}

	if p.wait && !p.req.GetDryRun() {
		a.printWarnings(earlier.GetWarnings())
		return a.followRollout(ctx, c, rollout.GetId(), awaitSuccess)
	}
	now := time.Now()
	return a.print(view.PromotionOf(earlier, false /* dryRun */, &now))
}

// reportEarlierRollout handles a "promote" or "release apply" whose rollout exists already, because the same
// release file or the same images were used before. earlier is the response of headquarters with that rollout.
// reportEarlierRollout prints the rollout, and returns its result: nil, or an error with the exit code.
func (a *app) reportEarlierRollout(ctx context.Context, c *client.Client, p *promotion, earlier *adminv1.StartRolloutResponse) error {
	if !catalog.Ended(earlier.GetRollout()) {
		return a.reportActiveRollout(ctx, c, p, earlier)
	}
	if p.req.GetRelease() == nil {
		return a.reportEndedPromotion(ctx, c, p, earlier)
	}
	return a.reportEndedRelease(ctx, c, p, earlier)
}

// reportEndedPromotion is reportEarlierRollout for a promotion without a release file, if the earlier rollout
// has ended.
func (a *app) reportEndedPromotion(ctx context.Context, c *client.Client, p *promotion, earlier *adminv1.StartRolloutResponse) error {
	rollout := earlier.GetRollout()
	unservedText, servingErr := checkImagesServed(ctx, c, rollout, earlier.GetVersions())
	fmt.Fprintln(a.stderr, cmp.Or(unservedText, "Nothing to do: rollout "+screen.Clean(rollout.GetId())+" has brought these images."))

	now := time.Now()
	doc := view.PromotionOf(earlier, p.req.GetDryRun(), &now)
	if err := a.print(doc); err != nil || p.req.GetDryRun() {
		return err
	}

	// Without --wait, only a site that fails to serve an image is an error.
	if servingErr != nil || !p.wait {
		return servingErr
	}
	// With --wait, groups that the rollout has left out also count, and may give the exit code exitPartial.
	return rolloutVerdict(doc.Rollout)
}

// reportEndedRelease is reportEarlierRollout for a release file, if the earlier rollout has ended. It returns
// an error in these cases:
//
//   - The rollout has not succeeded.
//   - With --wait, the rollout has left out a group, or a site fails to serve an image.
func (a *app) reportEndedRelease(ctx context.Context, c *client.Client, p *promotion, earlier *adminv1.StartRolloutResponse) error {
	rollout := earlier.GetRollout()
	name := screen.Clean(rollout.GetRelease().GetName() + " " + rollout.GetRelease().GetVersion())
	id := screen.Clean(rollout.GetId())
	wait := p.wait && !p.req.GetDryRun()

	var servingErr error
	if rollout.GetPhase() == catalog.RolloutSucceeded {
		var unservedText string
		unservedText, servingErr = checkImagesServed(ctx, c, rollout, nil /* all images */)
		fmt.Fprintln(a.stderr, describeSucceededRelease(ctx, c, earlier, name, unservedText))
	}

	now := time.Now()
	doc := view.PromotionOf(earlier, false /* dryRun */, &now)
	if err := a.print(doc); err != nil {
		return err
	}

	if rollout.GetPhase() != catalog.RolloutSucceeded {
		return &exitError{
			code: exitFailed,
			text: fmt.Sprintf("release %s was applied before, and its rollout %s is %s", name, id, rollout.GetPhase()),
			hint: "To release the same file again, add --again.",
		}
	}
	if wait {
		return cmp.Or(servingErr, rolloutVerdict(doc.Rollout))
	}
	return nil
}

// describeSucceededRelease returns the most important message about the named release, whose earlier rollout has
// succeeded. unservedText describes the sites that don't serve its images, and is empty if there are none.
func describeSucceededRelease(
	ctx context.Context, c *client.Client, earlier *adminv1.StartRolloutResponse, name, unservedText string,
) string {
	rollout := earlier.GetRollout()
	// If the agent can't be asked for images that were replaced since, use one of the other messages.
	if resp, err := getRollouts(ctx, c, rollout.GetId()); err == nil {
		if replacedText := describeReplacedImages(resp); replacedText != "" {
			return replacedText
		}
	}

	id := screen.Clean(rollout.GetId())
	if leftOut := view.LeftOut(rollout); len(leftOut) > 0 {
		return fmt.Sprintf("Release %s has succeeded with rollout %s, which left out %s.%s",
			name, id, screen.Clean(strings.Join(leftOut, ", ")), releaseAgainHint)
	}
	if unservedText != "" {
		return unservedText
	}
	return fmt.Sprintf("Nothing to do: release %s has succeeded with rollout %s.", name, id)
}

// describeActivePhase returns the end of a sentence whose subject is a rollout that has not ended. If the
// rollout waits for a person, the text includes the command to run.
func describeActivePhase(phase, id string) string {
	switch phase {
	case catalog.RolloutPaused:
		return "is paused; to see why, run: fanoutctl rollout show " + id + "; to continue it: fanoutctl rollout resume " + id
	case catalog.RolloutAwaitingApproval:
		return "waits for approval; to decide, run: fanoutctl rollout approve " + id + " (or reject)"
	case catalog.RolloutRollingBack:
		return "is being rolled back"
	}
	return "continues"
}
