package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/catalog"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// This file implements --skip-offline for the commands that start a rollout. The flag lets a pipeline succeed
// although offline sites lack the release, which is the set of images of the rollout. After the rollout has ended,
// applySkipOffline polls the agent through awaitOnlineSites, and missingSitesOf classifies each answer.

const (
	// sitePollInterval is the time between two requests for the state of the sites, after a rollout has ended.
	sitePollInterval = time.Second
	// A site has an outage if its registry can store nothing. Such a site soon counts as offline. If it stays
	// online for outageTimeout instead, the command assumes that the image is the cause, and stops waiting.
	outageTimeout = 10 * time.Minute
	// maxSitesNamed is the maximum number of sites that one line of output names.
	maxSitesNamed = 10
)

// addSkipOfflineFlag adds --skip-offline to a command that starts a rollout.
func addSkipOfflineFlag(cmd *cobra.Command, p *promotion) {
	cmd.Flags().BoolVar(&p.req.SkipOffline, "skip-offline", false, "with --wait: succeed if only offline sites lack the release")
}

// applySkipOffline applies --skip-offline to rolloutErr, the outcome of a promotion. It turns a partial
// success (exitPartial) into a success (nil) if only offline sites lack the release, and the rollout has
// succeeded in at least one group. Any other outcome is returned unchanged.
//
// A rollout does not wait for a group that has an offline member. But clients pull from the online members of
// that group, so applySkipOffline waits until those members have the release.
func (a *app) applySkipOffline(
	ctx context.Context, c *client.Client, p *promotion, started *adminv1.StartRolloutResponse, rolloutErr error,
) error {
	partialErr, isExit := errors.AsType[*exitError](rolloutErr)
	isPartialSuccess := isExit && partialErr.code == exitPartial
	if !p.req.SkipOffline || !isPartialSuccess {
		return rolloutErr
	}

	id := started.GetRollout().GetId()
	missing, err := a.awaitOnlineSites(ctx, c, id)
	switch {
	case err != nil:
		return err
	case missing.hasOtherFailure:
		return partialErr
	case !missing.someGroupSucceeded:
		// The release may be in only one registry, which is too little for a success.
		partialErr.hint = "--skip-offline needs one group whose sites all have the release. " + partialErr.hint
		return partialErr
	case len(missing.offline) > 0:
		fmt.Fprintln(a.stderr, "Left out (offline): "+formatSiteNames(missing.offline))
		for _, outage := range missing.outages[:min(len(missing.outages), maxSitesNamed)] {
			fmt.Fprintln(a.stderr, "  "+screen.Clean(outage))
		}
	}

	return nil
}

// awaitOnlineSites waits until no online site is still receiving the release of a rollout that has ended, and
// returns the sites that lack the release then. It returns earlier if there is a failure that --skip-offline
// does not excuse.
func (a *app) awaitOnlineSites(ctx context.Context, c *client.Client, id string) (missingSites, error) {
	lastWithoutOutage := time.Now()
	printedNote := false
	for {
		resp, err := getRollouts(ctx, c, id)
		if err != nil {
			return missingSites{}, err
		}
		missing := missingSitesOf(resp)

		if !missing.hasFailingRegistry {
			lastWithoutOutage = time.Now()
		}
		if time.Since(lastWithoutOutage) > outageTimeout {
			missing.hasOtherFailure = true
		}
		if missing.hasOtherFailure || len(missing.online) == 0 {
			return missing, nil
		}

		if !printedNote {
			printedNote = true
			fmt.Fprintln(a.stderr, "Waiting for "+formatSiteNames(missing.online))
		}
		if !wait.Sleep(ctx, sitePollInterval) {
			return missing, context.Cause(ctx)
		}
	}
}

// formatSiteNames lists up to maxSitesNamed sites for a message.
func formatSiteNames(sites []string) string { return screen.Clean(phrase.List(sites, maxSitesNamed)) }

// missingSites describes the sites that lack the release of a rollout that has ended.
type missingSites struct {
	// offline has the names of the offline sites.
	offline []string
	// online has the names of the online sites that will get the release without help.
	online []string
	// outages has a line of text for each site that counts as offline because its registry can store nothing.
	outages []string

	// hasOtherFailure is true for a failure that --skip-offline does not excuse. For example, a group was skipped or
	// is frozen, or a site has failed or will not change its tag.
	hasOtherFailure bool
	// hasFailingRegistry is true if a site is still online, but reports an outage of its registry.
	hasFailingRegistry bool
	// someGroupSucceeded is true if the rollout has succeeded in at least one group.
	someGroupSucceeded bool
}

// missingSitesOf classifies the groups and sites in a response about one rollout.
func missingSitesOf(resp *adminv1.RolloutsResponse) (result missingSites) {
	// offlineGroups has the groups for which the rollout did not wait, because a member is offline.
	offlineGroups := map[string]bool{}
	for _, rollout := range resp.GetRollouts() {
		for _, g := range rollout.GetGroups() {
			frozen := catalog.ObstacleOf(g) == catalogv1.Obstacle_OBSTACLE_FREEZE
			switch {
			case running.AwaitsHealth(rollout, g) && g.GetRunning().GetState() == running.Failing:
				// The group's wave waits for healthy workloads, and they are failing.
				result.hasOtherFailure = true
			case g.GetPhase() == catalog.GroupSucceeded:
				result.someGroupSucceeded = true
			case g.GetPhase() == catalog.GroupOffline && !frozen, g.GetPhase() == catalog.GroupRunning:
				// A group is still running after the rollout's end if it came back or joined after its wave.
				offlineGroups[g.GetGroup()] = true
			default:
				result.hasOtherFailure = true
			}
		}
	}

	for _, site := range resp.GetSites() {
		missingRefs := slices.DeleteFunc(slices.Clone(site.GetRefs()), hasNothingToDo)
		if len(missingRefs) > 0 {
			result.addSite(site.GetSite(), missingRefs, offlineGroups[site.GetGroup()])
		}
	}
	return result
}

// addSite classifies a site that lacks at least one ref. inOfflineGroup means that the rollout did not wait for
// the site's group.
func (m *missingSites) addSite(site string, missingRefs []*adminv1.SiteRef, inOfflineGroup bool) {
	// Offline and Outage describe the whole site, so the first ref is enough.
	if first := missingRefs[0]; first.GetOffline() {
		m.offline = append(m.offline, site)
		if first.GetOutage() != "" {
			m.outages = append(m.outages, site+": "+first.GetOutage())
		}
		return
	}

	if slices.ContainsFunc(missingRefs, hasOutage) {
		// The site will soon either count as offline or get the release, so wait for it.
		m.hasFailingRegistry = true
		m.online = append(m.online, site)
		return
	}

	if inOfflineGroup {
		// The rollout did not wait for this online site. So wait now, unless the site needs a person's help.
		if slices.ContainsFunc(missingRefs, isStuck) {
			m.hasOtherFailure = true
		} else {
			m.online = append(m.online, site)
		}
		return
	}

	// The rollout has already judged the site's group, so only a failure that the site reports still counts.
	if slices.ContainsFunc(missingRefs, isUnserved) {
		m.hasOtherFailure = true
	}
}

// hasNothingToDo reports whether a site is finished with a ref: either the site serves the wanted image, or it
// does not subscribe to the ref.
func hasNothingToDo(s *adminv1.SiteRef) bool {
	isServed := states.Of(s).HasContent() && s.GetDigest() == s.GetWant() && !isUnserved(s)
	return isServed || states.Of(s) == states.Unsubscribed
}

// hasOutage reports whether a ref waits because the site's whole registry is failing, or was failing at the
// last attempt.
func hasOutage(s *adminv1.SiteRef) bool {
	// Trouble describes why the ref is not delivered. Its ExactCause is more specific than Cause, but may be empty.
	exact := cmp.Or(s.GetTrouble().GetExactCause(), s.GetTrouble().GetCause())
	return s.GetOutage() != "" || cause.IsOutage(exact)
}

// isStuck reports whether a ref will not arrive at a site unless a person acts.
func isStuck(s *adminv1.SiteRef) bool {
	state := states.Of(s)
	keepsFailing := state == states.Failed && s.GetAttempts() >= states.FailedAttempts
	// A site leaves a ref alone in states such as held and drifted: it does not even try to deliver it.
	return state.IsLeftAlone() || keepsFailing
}

// isUnserved reports whether a site has failed to store an image, or refuses to serve it.
func isUnserved(s *adminv1.SiteRef) bool {
	return states.Of(s) == states.Failed || s.GetTrouble().GetCause() == cause.PullRule
}
