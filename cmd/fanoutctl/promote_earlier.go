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
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// reportEarlierRollout handles a "promote" or "release apply" whose rollout exists already, because the same
// release file or the same images were used before. earlier is the response of headquarters with that rollout.
// reportEarlierRollout prints the rollout, and returns its result: nil, or an error with the exit code.
func (a *app) reportEarlierRollout(ctx context.Context, c *client.Client, p *promotion, earlier *adminv1.StartRolloutResponse) error {
	rollout := earlier.GetRollout()
	hasReleaseFile := p.req.GetRelease() != nil
	switch {
	case !catalog.Ended(rollout):
		return a.reportActiveRollout(ctx, c, p, earlier)
	case !hasReleaseFile:
		return a.reportEndedPromotion(ctx, c, p, earlier)
	case rollout.GetPhase() == catalog.RolloutSucceeded:
		return a.reportSucceededRelease(ctx, c, p, earlier)
	default:
		return a.reportUnsuccessfulRelease(earlier)
	}
}

// reportActiveRollout reports an earlier rollout that has not ended. With --wait, it follows the rollout to its
// end, except in a dry run. Otherwise it prints the current state.
func (a *app) reportActiveRollout(ctx context.Context, c *client.Client, p *promotion, earlier *adminv1.StartRolloutResponse) error {
	rollout := earlier.GetRollout()
	id := screen.Clean(rollout.GetId())
	state := describeActivePhase(rollout.GetPhase(), id)
	if rollout.GetRelease() != nil {
		fmt.Fprintf(a.stderr, "Release %s was applied before; its rollout %s %s.\n", releaseNameOf(rollout), id, state)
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

// reportEndedPromotion reports the ended rollout of a promotion without a release file. Except in a dry run, it
// returns an error if a site fails to serve an image now. With --wait, the rollout's own result also counts.
func (a *app) reportEndedPromotion(ctx context.Context, c *client.Client, p *promotion, earlier *adminv1.StartRolloutResponse) error {
	rollout := earlier.GetRollout()
	// unservedText describes the sites that don't serve the images, and is empty if there are none.
	unservedText, servingErr := checkImagesServed(ctx, c, rollout, earlier.GetVersions())
	fmt.Fprintln(a.stderr, cmp.Or(unservedText, "Nothing to do: rollout "+screen.Clean(rollout.GetId())+" has brought these images."))

	now := time.Now()
	doc := view.PromotionOf(earlier, p.req.GetDryRun(), &now)
	if err := a.print(doc); err != nil {
		return err
	}

	switch {
	case p.req.GetDryRun():
		return nil
	case servingErr != nil:
		return servingErr
	case p.wait:
		return rolloutVerdict(doc.Rollout) // It is an error if, for example, the rollout has left out a group.
	}
	return nil
}

// reportSucceededRelease reports a release file whose earlier rollout has succeeded. Only with --wait, it
// returns an error if a site fails to serve an image now, or if the rollout has left out a group.
func (a *app) reportSucceededRelease(ctx context.Context, c *client.Client, p *promotion, earlier *adminv1.StartRolloutResponse) error {
	rollout := earlier.GetRollout()
	unservedText, servingErr := checkImagesServed(ctx, c, rollout, nil /* all images */)
	fmt.Fprintln(a.stderr, describeSucceededRelease(ctx, c, earlier, releaseNameOf(rollout), unservedText))

	now := time.Now()
	doc := view.PromotionOf(earlier, false /* dryRun */, &now)
	if err := a.print(doc); err != nil {
		return err
	}

	if p.wait && !p.req.GetDryRun() {
		return cmp.Or(servingErr, rolloutVerdict(doc.Rollout))
	}
	return nil
}

// reportUnsuccessfulRelease reports a release file whose earlier rollout has ended without success. It always
// returns an error.
func (a *app) reportUnsuccessfulRelease(earlier *adminv1.StartRolloutResponse) error {
	now := time.Now()
	if err := a.print(view.PromotionOf(earlier, false /* dryRun */, &now)); err != nil {
		return err
	}

	rollout := earlier.GetRollout()
	return &exitError{
		code: exitFailed,
		text: fmt.Sprintf("release %s was applied before, and its rollout %s is %s",
			releaseNameOf(rollout), screen.Clean(rollout.GetId()), rollout.GetPhase()),
		hint: "To release the same file again, add --again.",
	}
}

// releaseNameOf returns the name and the version of a rollout's release, safe to print.
func releaseNameOf(rollout *catalogv1.Rollout) string {
	return screen.Clean(rollout.GetRelease().GetName() + " " + rollout.GetRelease().GetVersion())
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
