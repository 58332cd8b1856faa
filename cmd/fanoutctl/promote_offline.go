package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/catalog"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

const (
	// offlinePoll is the time between two questions about the sites of a rollout that has ended.
	offlinePoll = time.Second
	// maxSitesNamed bounds the sites in one line of output.
	maxSitesNamed = 10
)

func skipOfflineFlag(cmd *cobra.Command, p *promotion) {
	cmd.Flags().BoolVar(&p.skipOffline, "skip-offline", false, "with --wait: succeed if only offline sites lack the release")
}

// skipOffline applies --skip-offline to the result of a promotion.
//
// A rollout does not wait for a group of which one member is offline. Clients use the other members, so the command
// waits for those.
func (a *app) skipOffline(
	ctx context.Context, c *client.Client, p *promotion, started *adminv1.StartRolloutResponse, result error,
) error {
	partial, isExit := errors.AsType[*exitError](result)
	if !p.skipOffline || !isExit || partial.code != exitPartial {
		return result
	}
	id := started.GetRollout().GetId()
	for {
		r, err := rollouts(ctx, c, id)
		if err != nil {
			return err
		}
		lack := lackOf(r)
		switch {
		case lack.notOnlyOffline:
			return partial
		case len(lack.online) > 0:
		case !lack.someGroupSucceeded:
			partial.hint = "--skip-offline needs one group whose sites all have the release. " + partial.hint
			return partial
		default:
			if len(lack.offline) > 0 {
				fmt.Fprintln(a.stderr, "Left out (offline): "+screen.Clean(phrase.List(lack.offline, maxSitesNamed)))
			}
			return nil
		}
		if !wait.Sleep(ctx, offlinePoll) {
			if !errors.Is(context.Cause(ctx), errTimeout) {
				return ctx.Err()
			}
			return &exitError{code: exitTimeout, hint: partial.hint, text: fmt.Sprintf(
				"timed out after %s (--timeout): the release is still on its way to %s", a.flags.timeout,
				screen.Clean(phrase.List(lack.online, maxSitesNamed)))}
		}
	}
}

// releaseLack says who lacks the release of a rollout that has ended.
type releaseLack struct {
	offline, online    []string // sites; those that are online get it by themselves
	notOnlyOffline     bool     // a group was skipped or is frozen, or a site has failed or stays as it is
	someGroupSucceeded bool
}

// lackOf reads the response about one rollout.
func lackOf(r *adminv1.RolloutsResponse) (lack releaseLack) {
	notAwaited := map[string]bool{} // by group
	for _, rollout := range r.GetRollouts() {
		for _, g := range rollout.GetGroups() {
			frozen := catalog.ObstacleOf(g) == catalogv1.Obstacle_OBSTACLE_FREEZE
			switch {
			case g.GetPhase() == catalog.GroupSucceeded:
				lack.someGroupSucceeded = true
			case g.GetPhase() == catalog.GroupOffline && !frozen:
				notAwaited[g.GetGroup()] = true
			default:
				lack.notOnlyOffline = true
			}
		}
	}
	for _, site := range r.GetSites() {
		missing := slices.DeleteFunc(slices.Clone(site.GetRefs()), servesRelease)
		switch {
		case len(missing) == 0:
		case missing[0].GetOffline():
			lack.offline = append(lack.offline, site.GetSite())
		case notAwaited[site.GetGroup()] && !slices.ContainsFunc(missing, isStuck):
			lack.online = append(lack.online, site.GetSite())
		case notAwaited[site.GetGroup()], slices.ContainsFunc(missing, isUnserved):
			lack.notOnlyOffline = true
		}
	}
	return lack
}

// servesRelease reports whether a site has nothing left to do for a ref.
func servesRelease(s *adminv1.SiteRef) bool {
	shows := states.Of(s).HasContent() && s.GetDigest() == s.GetWant() && !isUnserved(s)
	return shows || states.Of(s) == states.Unsubscribed
}

// isStuck reports whether a ref will not arrive without a person.
func isStuck(s *adminv1.SiteRef) bool {
	return states.Of(s).Left() || states.Of(s) == states.Failed && s.GetAttempts() >= states.FailedAttempts
}

// isUnserved reports whether a site has failed to store an image, or refuses to serve it.
func isUnserved(s *adminv1.SiteRef) bool {
	return states.Of(s) == states.Failed || s.GetTrouble().GetCause() == "pull-rule"
}
