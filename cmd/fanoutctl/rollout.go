package main

import (
	"context"
	"slices"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/view"
)

// This file has the commands that list, show and watch rollouts. The code that follows a rollout to its end is
// in rollout_follow.go, and the commands that change a rollout are in steer.go.

func (a *app) rolloutCommand() *cobra.Command {
	cmd := parentCommand(&cobra.Command{
		Use:   "rollout",
		Short: "Show and control rollouts",
		Long: `A rollout is a promotion in progress. It follows its plan; use these commands to watch it, and to
pause, abort or roll it back. docs/release/rollouts.md describes the phases of a rollout and how to
handle problems.

In place of an ID, you can write its first three or more characters, or a ref such as prod/web:live.
A ref stands for its newest rollout. It is refused if an older rollout of that ref is still active.`,
		Example: `  fanoutctl rollout list
  fanoutctl rollout watch prod/web:live
  fanoutctl rollout rollback 7f3a9c --reason "login is slow"`,
	}, a.rolloutListCommand(), a.rolloutShowCommand(), a.rolloutWatchCommand(), a.rolloutReportCommand())

	for _, action := range steerActions {
		cmd.AddCommand(a.steerCommand(action))
	}
	return cmd
}

func (a *app) rolloutListCommand() *cobra.Command {
	archived := false
	cmd := &cobra.Command{
		Use:     "list",
		Aliases: []string{"ls", "history"},
		Short:   "List rollouts, newest first",
		Long: `List the active rollouts and the latest completed ones, newest first; with --all also those that
ended up to a year ago.

An agent below headquarters lists how far the recent rollouts are in its region, but only as text.`,
		Example: `  fanoutctl rollout list
  fanoutctl rollout list -o json | jq -r '.rollouts[] | select(.phase == "paused") | .id'`,
		Args:              noArgs,
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.withClient(cmd.Context(), func(ctx context.Context, c *client.Client) error {
				return a.printRolloutList(ctx, c, archived)
			})
		},
	}

	cmd.Flags().BoolVar(&archived, "all", false, "also list rollouts that ended up to a year ago")
	return cmd
}

// printRolloutList runs "rollout list". Only headquarters has the full list. Below headquarters, it prints how
// far the recent rollouts are in the agent's region instead.
func (a *app) printRolloutList(ctx context.Context, c *client.Client, archived bool) error {
	list, err := listRollouts(ctx, c, archived)
	if err == nil {
		return a.print(view.RolloutsOf(list))
	}

	isBelowHeadquarters := status.Code(err) == codes.FailedPrecondition
	if !isBelowHeadquarters {
		return err
	}
	if archived {
		return err // The regional list has only recent rollouts.
	}
	if a.flags.output == "json" || a.flags.output == "yaml" {
		// The regional list has no phases, so a script that filters by phase would find nothing, and continue.
		return err
	}

	regional, err := listRegionalRollouts(ctx, c)
	if err != nil {
		return err
	}
	return a.print(regional)
}

// getRollouts returns the current state of the rollout with the given ID. If id is "", it returns all rollouts
// that are not archived.
func getRollouts(ctx context.Context, c *client.Client, id string) (*adminv1.RolloutsResponse, error) {
	var last *adminv1.RolloutsResponse
	err := streamRollouts(ctx, c, &adminv1.RolloutsRequest{Id: id}, func(r *adminv1.RolloutsResponse) error {
		last = r
		return nil
	})
	return last, err
}

// listRollouts returns the active and the recent rollouts, newest first. If archived is true, it also returns
// those that ended up to a year ago. The response is never nil, not even after an error.
func listRollouts(ctx context.Context, c *client.Client, archived bool) (*adminv1.RolloutsResponse, error) {
	all := &adminv1.RolloutsResponse{}
	// Parts lets the agent send a long list in several messages, so that it need not leave out the oldest.
	req := &adminv1.RolloutsRequest{Archived: archived, Parts: archived}
	err := streamRollouts(ctx, c, req, func(r *adminv1.RolloutsResponse) error {
		all.Rollouts = append(all.Rollouts, r.GetRollouts()...)
		all.AsOf = r.GetAsOf()
		return nil
	})
	return all, err
}

// streamRollouts calls f for each response to a request for rollouts.
func streamRollouts(
	ctx context.Context, c *client.Client, req *adminv1.RolloutsRequest, f func(*adminv1.RolloutsResponse) error,
) error {
	return client.ReceiveEach(ctx, client.ResponseTimeout, c.Rollouts, req, f)
}

// rolloutDocument converts the rollout with the given ID for the output. It returns an error if the response
// does not have that rollout.
func rolloutDocument(resp *adminv1.RolloutsResponse, id string) (view.Rollout, error) {
	for i, rollout := range resp.GetRollouts() {
		if rollout.GetId() == id {
			list := view.RolloutsOf(resp)
			doc := view.RolloutOf(rollout, resp.GetSites(), list.AsOf)
			doc.Versions = list.Rollouts[i].Versions
			doc.PreviousRelease = list.Rollouts[i].PreviousRelease
			doc.SharedWith = resp.GetShared()
			doc.WithoutWave = resp.GetWithoutWave()
			doc.HalfWay = resp.GetHalfWay()
			return doc, nil
		}
	}

	return view.Rollout{}, &advice.Error{
		What: "rollout " + screen.Clean(id) + " does not exist",
		Hint: "To list the rollouts, run: fanoutctl rollout list",
	}
}

func (a *app) rolloutShowCommand() *cobra.Command {
	return &cobra.Command{
		Use:     "show ID",
		Aliases: []string{"describe", "get"},
		Short:   "Show the waves and groups of a rollout",
		Long: `Show a rollout wave by wave: the state of its groups, what it waits for, and for how long. Groups
with the same state are combined. If the clusters of a group report what they run, a line that
begins with "workloads" says whether the release is healthy there.

The JSON and YAML output also has every group, the history (steps), and the delivery receipt
(sites): the digest, state and time of each ref at each site.`,
		Example: `  fanoutctl rollout show 7f3a9c
  fanoutctl rollout show 7f3a9c -o json > receipt.json
  fanoutctl rollout show 7f3a9c -o json | jq -r '.sites[] | [.site, .ref, .digest, .state, .time] | @csv'`,
		Args:              argsBetween(1, 1, "the ID of a rollout"),
		ValidArgsFunction: a.completeRollouts(func(*catalogv1.Rollout) bool { return true }, false /* withGroups */),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.withRollout(cmd.Context(), args[0], func(ctx context.Context, c *client.Client, id string) error {
				r, err := client.ReceiveOne(ctx, c.Rollouts, &adminv1.RolloutsRequest{Id: id, Versions: true})
				if err != nil {
					return err
				}
				doc, err := rolloutDocument(r, id)
				if err != nil {
					return err
				}
				return a.print(doc)
			})
		},
	}
}

func (a *app) rolloutWatchCommand() *cobra.Command {
	return &cobra.Command{
		Use:     "watch ID",
		Aliases: []string{"status"},
		Short:   "Watch a rollout until it ends",
		Long: `Show the progress of a rollout until it ends: on a terminal as a table that is updated, otherwise
as one line, or one JSON document, for each change. The command continues when the agent restarts.
Ctrl-C ends the command, not the rollout.

Exit codes: 0 succeeded; 1 failed, aborted or rolled back; 3 succeeded, except for groups that
were offline, skipped or failed; 5 timed out (--timeout).`,
		Example: `  fanoutctl rollout watch 7f3a9c
  fanoutctl rollout watch 7f3a9c --timeout 2h`,
		Args:              argsBetween(1, 1, "the ID of a rollout"),
		ValidArgsFunction: a.completeRollouts(isActiveRollout, false /* withGroups */),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.withRollout(cmd.Context(), args[0], func(ctx context.Context, c *client.Client, id string) error {
				return a.followRollout(ctx, c, id, watchAll)
			})
		},
	}
}

// isActiveRollout reports whether a rollout has not ended yet.
func isActiveRollout(r *catalogv1.Rollout) bool { return !catalog.Ended(r) }

// completeRollouts returns the shell completion for a command whose first argument is a rollout. It offers the
// rollouts for which include returns true. If withGroups is true, it offers the groups of that rollout as the
// second argument.
func (a *app) completeRollouts(include func(*catalogv1.Rollout) bool, withGroups bool) completer {
	return func(cmd *cobra.Command, args []string, prefix string) ([]string, cobra.ShellCompDirective) {
		switch {
		case len(args) == 0:
			return a.suggestRollouts(cmd.Context(), include, prefix), noFiles
		case len(args) == 1 && withGroups:
			return a.suggestRolloutGroups(cmd.Context(), args[0], prefix), noFiles
		}
		return nil, noFiles
	}
}

// suggestRollouts returns the IDs and refs that begin with prefix, of the rollouts that include selects.
func (a *app) suggestRollouts(ctx context.Context, include func(*catalogv1.Rollout) bool, prefix string) []string {
	var words []string
	a.withCompletionClient(ctx, func(ctx context.Context, c *client.Client) error {
		r, err := getRollouts(ctx, c, "" /* all rollouts */)
		for _, rollout := range r.GetRollouts() {
			if include(rollout) {
				words = appendRolloutCompletions(words, rollout, prefix)
			}
		}
		return err
	})
	return withPrefix(words, prefix)
}

// suggestRolloutGroups returns the groups that begin with prefix, of the rollout that the user has named.
func (a *app) suggestRolloutGroups(ctx context.Context, rolloutName, prefix string) []string {
	var groups []string
	a.withCompletionClient(ctx, func(ctx context.Context, c *client.Client) error {
		id, err := resolveRolloutID(ctx, c, rolloutName)
		if err != nil {
			return err
		}

		r, err := getRollouts(ctx, c, id)
		for _, rollout := range r.GetRollouts() {
			if rollout.GetId() != id {
				continue
			}
			for _, g := range rollout.GetGroups() {
				groups = append(groups, g.GetGroup())
			}
		}
		return err
	})
	return withPrefix(groups, prefix)
}

// appendRolloutCompletions appends the words that name a rollout: its ID, and those of its refs that words lacks.
// prefix is what the user has typed so far.
func appendRolloutCompletions(words []string, rollout *catalogv1.Rollout, prefix string) []string {
	// The text after the tab is the description that the shell displays.
	word := rollout.GetId() + "\t" + rollout.GetPhase()
	if items := rollout.GetItems(); len(items) > 0 {
		word += ": " + items[0].GetRepository() + ":" + items[0].GetTag()
	}
	words = append(words, word)

	// Refs are offered only once the user has started to type.
	if prefix == "" {
		return words
	}
	for _, item := range rollout.GetItems() {
		ref := item.GetRepository() + ":" + item.GetTag()
		if !slices.Contains(words, ref) {
			words = append(words, ref)
		}
	}
	return words
}
