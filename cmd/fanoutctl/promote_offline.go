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

const (
	// offlinePoll is the time between two questions about the sites of a rollout that has ended.
	offlinePoll = time.Second
	// outageTimeout is how long a site may fail as in an outage without becoming offline. Then the image is the reason.
	outageTimeout = 10 * time.Minute
	// maxSitesNamed bounds the sites in one line of output.
	maxSitesNamed = 10
)

func skipOfflineFlag(cmd *cobra.Command, p *promotion) {
	cmd.Flags().BoolVar(&p.req.SkipOffline, "skip-offline", false, "with --wait: succeed if only offline sites lack the release")
}

// skipOffline applies --skip-offline to the result of a promotion.
//
// A rollout does not wait for a group of which one member is offline. Clients use the other members, so the command
// waits for those.
func (a *app) skipOffline(
	ctx context.Context, c *client.Client, p *promotion, started *adminv1.StartRolloutResponse, result error,
) error {
	partial, isExit := errors.AsType[*exitError](result)
	if !p.req.SkipOffline || !isExit || partial.code != exitPartial {
		return result
	}
	id := started.GetRollout().GetId()
	lack, err := a.awaitOnlineSites(ctx, c, id)
	switch {
	case err != nil:
		return err
	case lack.hasOtherFailure:
		return partial
	case !lack.someGroupSucceeded: // the release may be in a single registry
		partial.hint = "--skip-offline needs one group whose sites all have the release. " + partial.hint
		return partial
	case len(lack.offline) > 0:
		fmt.Fprintln(a.stderr, "Left out (offline): "+nameSites(lack.offline))
		for _, outage := range lack.outages[:min(len(lack.outages), maxSitesNamed)] {
			fmt.Fprintln(a.stderr, "  "+screen.Clean(outage))
		}
	}
	return nil
}

// awaitOnlineSites waits until the release of a rollout that has ended is on its way to no site that is online.
func (a *app) awaitOnlineSites(ctx context.Context, c *client.Client, id string) (missingSites, error) {
	lastCalm := time.Now()
	for first := true; ; first = false {
		r, err := rollouts(ctx, c, id)
		lack := missingSitesOf(r)
		if !lack.hasFailingRegistry {
			lastCalm = time.Now()
		}
		if time.Since(lastCalm) > outageTimeout {
			lack.hasOtherFailure = true
		}
		if err != nil || lack.hasOtherFailure || len(lack.online) == 0 {
			return lack, err
		}
		if first {
			fmt.Fprintln(a.stderr, "Waiting for "+nameSites(lack.online))
		}
		if !wait.Sleep(ctx, offlinePoll) {
			return lack, context.Cause(ctx)
		}
	}
}

func nameSites(sites []string) string { return screen.Clean(phrase.List(sites, maxSitesNamed)) }

// missingSites says who lacks the release of a rollout that has ended.
type missingSites struct {
	offline, online    []string // sites; those that are online get it by themselves
	outages            []string // a line for each offline site whose registry is the reason
	hasOtherFailure    bool     // a group was skipped or is frozen, or a site has failed or stays as it is
	hasFailingRegistry bool     // a site is online, but fails as in an outage
	someGroupSucceeded bool
}

// missingSitesOf reads the response about one rollout.
func missingSitesOf(r *adminv1.RolloutsResponse) (lack missingSites) {
	notAwaited := map[string]bool{} // by group
	for _, rollout := range r.GetRollouts() {
		for _, g := range rollout.GetGroups() {
			frozen := catalog.ObstacleOf(g) == catalogv1.Obstacle_OBSTACLE_FREEZE
			switch {
			case running.AwaitsHealth(rollout, g) && g.GetRunning().GetState() == running.Failing:
				lack.hasOtherFailure = true
			case g.GetPhase() == catalog.GroupSucceeded:
				lack.someGroupSucceeded = true
			case g.GetPhase() == catalog.GroupOffline && !frozen:
				notAwaited[g.GetGroup()] = true
			default:
				lack.hasOtherFailure = true
			}
		}
	}
	for _, site := range r.GetSites() {
		missing := slices.DeleteFunc(slices.Clone(site.GetRefs()), servesRelease)
		switch {
		case len(missing) == 0:
		case missing[0].GetOffline():
			lack.offline = append(lack.offline, site.GetSite())
			if outage := missing[0].GetOutage(); outage != "" {
				lack.outages = append(lack.outages, site.GetSite()+": "+outage)
			}
		case slices.ContainsFunc(missing, meetsOutage): // it is soon offline, or gets the release
			lack.hasFailingRegistry = true
			lack.online = append(lack.online, site.GetSite())
		case notAwaited[site.GetGroup()] && !slices.ContainsFunc(missing, isStuck):
			lack.online = append(lack.online, site.GetSite())
		case notAwaited[site.GetGroup()], slices.ContainsFunc(missing, isUnserved):
			lack.hasOtherFailure = true
		}
	}
	return lack
}

// servesRelease reports whether a site has nothing left to do for a ref.
func servesRelease(s *adminv1.SiteRef) bool {
	shows := states.Of(s).HasContent() && s.GetDigest() == s.GetWant() && !isUnserved(s)
	return shows || states.Of(s) == states.Unsubscribed
}

// meetsOutage reports whether a ref waits for a registry that fails as a whole, or has just done so.
func meetsOutage(s *adminv1.SiteRef) bool {
	exact := cmp.Or(s.GetTrouble().GetExactCause(), s.GetTrouble().GetCause())
	return s.GetOutage() != "" || cause.IsOutage(exact)
}

// isStuck reports whether a ref will not arrive without a person.
func isStuck(s *adminv1.SiteRef) bool {
	return states.Of(s).Left() || states.Of(s) == states.Failed && s.GetAttempts() >= states.FailedAttempts
}

// isUnserved reports whether a site has failed to store an image, or refuses to serve it.
func isUnserved(s *adminv1.SiteRef) bool {
	return states.Of(s) == states.Failed || s.GetTrouble().GetCause() == cause.PullRule
}
