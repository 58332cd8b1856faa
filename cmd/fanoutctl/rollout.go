package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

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

// This file has the commands that list, show and watch rollouts, and followRollout, which is also behind --wait
// of the commands that start or roll back a rollout. The commands that change a rollout are in steer.go.
//
// The functions whose names end in Verdict turn the result of a rollout into the result of the command: nil
// for success, or an exitError with the exit code.

func (a *app) rolloutCommand() *cobra.Command {
	cmd := parentCommand(&cobra.Command{
		Use:   "rollout",
		Short: "Show and control rollouts",
		Long: `A rollout is a promotion in progress. It follows its plan; use these commands to watch it, and to
pause, abort or roll it back. docs/rollouts.md describes the phases of a rollout and how to handle
problems.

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
				r, err := listRollouts(ctx, c, archived)

				// An agent below headquarters refuses the request. For text output, print its regional list
				// instead. JSON and YAML output get the error, because the regional list has no phases: a
				// script that filters by phase would find nothing, and continue.
				isBelowHeadquarters := status.Code(err) == codes.FailedPrecondition
				isForScript := a.flags.output == "json" || a.flags.output == "yaml"
				if isBelowHeadquarters && !archived && !isForScript {
					doc, err := listRegionalRollouts(ctx, c)
					if err != nil {
						return err
					}
					return a.print(doc)
				}

				if err != nil {
					return err
				}
				return a.print(view.RolloutsOf(r))
			})
		},
	}

	cmd.Flags().BoolVar(&archived, "all", false, "also list rollouts that ended up to a year ago")
	return cmd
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
// those that ended up to a year ago.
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
	for _, rollout := range resp.GetRollouts() {
		if rollout.GetId() == id {
			doc := view.RolloutOf(rollout, resp.GetSites(), view.RolloutsOf(resp).AsOf)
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
		ValidArgsFunction: a.completeRollouts(func(*catalogv1.Rollout) bool { return true }, false),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.withRollout(cmd.Context(), args[0], func(ctx context.Context, c *client.Client, id string) error {
				r, err := getRollouts(ctx, c, id)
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
		ValidArgsFunction: a.completeRollouts(isActiveRollout, false),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.withRollout(cmd.Context(), args[0], func(ctx context.Context, c *client.Client, id string) error {
				return a.followRollout(ctx, c, id, watchAll)
			})
		},
	}
}

// errRolloutEnded ends a watch when the rollout has ended.
var errRolloutEnded = errors.New("the rollout has ended")

// followMode is the purpose for which a command follows a rollout. It determines what is printed, and which result
// counts as success.
type followMode int

const (
	// watchAll prints every change.
	watchAll followMode = iota
	// awaitSuccess prints a few lines of progress, and then the result.
	awaitSuccess
	// awaitRollback is like awaitSuccess, but a completed rollback counts as success.
	awaitRollback
	// awaitFrozen is like awaitRollback, for "rollback --frozen". The rollout has already ended with the
	// rollback of the groups that are not frozen. So this mode does not stop at the end of the rollout, but
	// waits until each group is rolled back or has failed.
	awaitFrozen
)

// followRollout prints the progress of a rollout until it ends, and returns an error with the exit code for
// its result. It reconnects if the connection is lost.
func (a *app) followRollout(ctx context.Context, c *client.Client, id string, mode followMode) error {
	// With --wait and JSON or YAML output, stdout is reserved for the final document.
	watcher := &rolloutWatcher{app: a, printsProgress: mode == watchAll || a.flags.output == "table"}
	if mode != watchAll {
		watcher.log = &rolloutLog{}
		defer watcher.log.pacer.Stop()
	}
	if watcher.printsProgress {
		watcher.display = a.newDisplay()
	}

	// note reports a lost connection. Unless the table is redrawn in place, each message is printed only once.
	printed := textSet{}
	note := func(text string) {
		if watcher.drawsInPlace() {
			watcher.display.note(text)
		} else if printed.add(text) {
			fmt.Fprintln(a.stderr, screen.Clean(text))
		}
	}

	responded := false
	onResponse := func(r *adminv1.RolloutsResponse) error {
		doc, err := rolloutDocument(r, id)
		if err != nil {
			return err
		}
		responded = true
		if err := watcher.show(doc); err != nil {
			return err
		}

		if !doc.Over() {
			return nil
		}
		// Keep waiting while some groups have neither been rolled back nor failed.
		if mode == awaitFrozen && len(groupsNotRolledBack(doc, catalog.GroupFailed)) > 0 {
			return nil
		}
		return errRolloutEnded
	}

	err := a.retryOnDisconnect(ctx, c, &responded, note, func(ctx context.Context) error {
		// The timeout 0 means no limit, because a rollout may not change for a long time.
		err := client.ReceiveEach(ctx, 0, c.Rollouts, &adminv1.RolloutsRequest{Id: id, Watch: true}, onResponse)
		if err == nil {
			err = errors.New("the agent closed the connection before the rollout ended; to see its state, run: fanoutctl rollout show " + id)
		}
		return err
	})
	err = explainError(ctx, c, err)

	// The rollout has ended. Print the result, and convert it to an exit code.
	if errors.Is(err, errRolloutEnded) {
		if !watcher.printsProgress {
			if err := a.print(*watcher.last); err != nil {
				return err
			}
		}
		a.printHealth(*watcher.last)
		if mode == awaitRollback || mode == awaitFrozen {
			a.printFailedGroups(*watcher.last)
			return rollbackVerdict(*watcher.last)
		}
		return rolloutVerdict(*watcher.last)
	}

	// The command stops waiting before the end, because of a timeout, an interruption or an error.
	if watcher.last == nil {
		return err
	}
	// The rollout itself has ended, so a timeout only means that some groups are not rolled back yet.
	if mode == awaitFrozen && errors.Is(err, errTimeout) {
		return rollbackVerdict(*watcher.last)
	}
	if errors.Is(err, errTimeout) {
		return &exitError{
			code: exitTimeout,
			text: fmt.Sprintf("timed out after %s (--timeout): rollout %s is %s and continues",
				a.flags.timeout, id, watcher.last.Phase),
			hint: "To watch it, run: fanoutctl rollout watch " + screen.Clean(id),
		}
	}
	if ctx.Err() != nil {
		fmt.Fprintf(a.stderr, "Rollout %s continues. To watch it, run: fanoutctl rollout watch %s\n", screen.Clean(id), screen.Clean(id))
	}
	return err
}

// rolloutWatcher prints the successive states of a rollout that a command follows.
type rolloutWatcher struct {
	app *app

	// printsProgress is true if the progress is written to stdout. Otherwise it is written to stderr, and stdout gets
	// only the final JSON or YAML document.
	printsProgress bool
	// display is nil unless printsProgress is true.
	display *display
	// log selects the changes that are worth a line. If it is nil, every change is printed.
	log *rolloutLog

	// last is the latest state of the rollout. It is nil until the first response.
	last *view.Rollout
}

// drawsInPlace reports whether each state replaces the previous one on a terminal.
func (w *rolloutWatcher) drawsInPlace() bool { return w.display != nil && w.display.frame != nil }

// show prints a new state of the rollout. The form depends on the output:
//
//   - On a terminal, a table replaces the previous table.
//   - With JSON or YAML progress, a document is printed if the rollout has changed or ended.
//   - Otherwise a line is printed for each change.
func (w *rolloutWatcher) show(doc view.Rollout) error {
	old := w.last
	w.last = &doc

	switch {
	case w.drawsInPlace():
		return w.display.show(doc)
	case w.printsProgress && w.app.flags.output != "table":
		changed := old == nil || len(doc.Changes(old)) > 0 || len(old.Steps) != len(doc.Steps)
		if !changed && !doc.Over() {
			return nil
		}
		return w.app.printLine(doc)
	}

	out := w.app.stdout
	if !w.printsProgress {
		out = w.app.stderr
	}
	lines := doc.Changes(old)
	if w.log != nil {
		lines = w.log.changes(doc, w.app.stderr)
	}

	for _, line := range lines {
		if _, err := fmt.Fprintln(out, line); err != nil {
			return err
		}
	}
	return nil
}

// groupsNotRolledBack returns the groups that got the release and have not returned to their previous images.
// It leaves out groups whose phase is in except.
func groupsNotRolledBack(r view.Rollout, except ...string) (groups []string) {
	for _, w := range r.Waves {
		for _, g := range w.Groups {
			// Attempts counts how often the group got the release.
			if g.Attempts > 0 && g.Phase != catalog.GroupRolledBack && !slices.Contains(except, g.Phase) {
				groups = append(groups, g.Group)
			}
		}
	}
	return groups
}

// printFailedGroups prints why groups have failed to roll back, for the first few of them. The reasons name
// the sites.
func (a *app) printFailedGroups(r view.Rollout) {
	const maxGroups = 10
	printed := 0
	for _, w := range r.Waves {
		for _, g := range w.Groups {
			failed := g.Attempts > 0 && g.Phase == catalog.GroupFailed
			if failed && g.Reason != "" && printed < maxGroups {
				fmt.Fprintln(a.stderr, screen.Clean(g.Group+": "+g.Reason))
				printed++
			}
		}
	}
}

// rolloutVerdict returns nil if an ended rollout has succeeded in all groups, and otherwise an error with the
// exit code. These cases count as a partial success: groups were skipped, groups were not completed, or the
// release is failing in a wave that awaits health.
func rolloutVerdict(r view.Rollout) error {
	return endVerdict(r, catalog.RolloutSucceeded, "succeeded", r.Partial())
}

// rollbackVerdict is like rolloutVerdict, for a user who has asked for the rollback. It returns nil if all
// groups were rolled back. A group that already had the image before the rollout keeps the image, which makes
// the rollback a partial success.
func rollbackVerdict(r view.Rollout) error {
	return endVerdict(r, catalog.RolloutRolledBack, "was rolled back", groupsNotRolledBack(r))
}

// keptImageVerdict returns an error if some groups keep the release after a rollback, because they had the
// same image before the rollout.
func keptImageVerdict(r view.Rollout) error {
	if len(r.KeptBy) == 0 {
		return nil
	}
	return &exitError{
		code: exitPartial,
		hint: "To take the image back, run: " + screen.Clean(r.KeptFix),
		text: fmt.Sprintf("the image of rollout %s stays at %s, which had it before the rollout", r.ID, shortList(r.KeptBy)),
	}
}

// endVerdict returns the result of the command for a rollout that has ended:
//
//   - exitFailed if the rollout's phase is not wantPhase.
//   - exitPartial if there are incompleteGroups, or if groups keep the image after a rollback (KeptBy).
//   - nil otherwise.
//
// successText describes wantPhase in the error text, such as "succeeded".
func endVerdict(rollout view.Rollout, wantPhase, successText string, incompleteGroups []string) error {
	keptHint := ""
	if len(rollout.KeptBy) > 0 {
		keptHint = "\nThe image stays at " + screen.Clean(shortList(rollout.KeptBy)+". To take it back, run: "+rollout.KeptFix)
	}

	if rollout.Phase != wantPhase {
		text := fmt.Sprintf("rollout %s is %s", rollout.ID, rollout.Phase)
		if rollout.Reason != "" {
			text += ": " + rollout.Reason
		}
		return &exitError{
			code: exitFailed,
			text: text,
			hint: "For details, run: fanoutctl rollout show " + screen.Clean(rollout.ID) + keptHint,
		}
	}

	if len(incompleteGroups) == 0 {
		return keptImageVerdict(rollout)
	}
	return &exitError{
		code: exitPartial,
		text: fmt.Sprintf("rollout %s %s, except for: %s", rollout.ID, successText, shortList(incompleteGroups)),
		hint: "To see the reasons, run: fanoutctl rollout show " + screen.Clean(rollout.ID) + keptHint,
	}
}

// isActiveRollout reports whether a rollout has not ended yet.
func isActiveRollout(r *catalogv1.Rollout) bool { return !catalog.Ended(r) }

// completeRollouts returns the shell completion for a command whose first argument is a rollout. It offers the rollouts
// for which include returns true. If withGroups is true, it offers the groups of that rollout as the second argument.
func (a *app) completeRollouts(include func(*catalogv1.Rollout) bool, withGroups bool) completer {
	return func(cmd *cobra.Command, args []string, prefix string) ([]string, cobra.ShellCompDirective) {
		completesRollout := len(args) == 0
		completesGroup := len(args) == 1 && withGroups
		if !completesRollout && !completesGroup {
			return nil, noFiles
		}

		var words []string
		a.withCompletionClient(cmd.Context(), func(ctx context.Context, c *client.Client) error {
			// Without an argument the ID is empty, which asks for all rollouts.
			id, err := resolveRolloutID(ctx, c, strings.Join(args, ""))
			if err != nil {
				return err
			}

			r, err := getRollouts(ctx, c, id)
			for _, rollout := range r.GetRollouts() {
				switch {
				case completesGroup && rollout.GetId() == id:
					for _, g := range rollout.GetGroups() {
						words = append(words, g.GetGroup())
					}
				case completesRollout && include(rollout):
					// The text after the tab is the description that the shell displays.
					word := rollout.GetId() + "\t" + rollout.GetPhase()
					if items := rollout.GetItems(); len(items) > 0 {
						word += ": " + items[0].GetRepository() + ":" + items[0].GetTag()
					}
					words = append(words, word)

					// A ref can name a rollout too. Refs are offered once the user has started to type.
					for _, item := range rollout.GetItems() {
						ref := item.GetRepository() + ":" + item.GetTag()
						if prefix != "" && !slices.Contains(words, ref) {
							words = append(words, ref)
						}
					}
				}
			}
			return err
		})
		return withPrefix(words, prefix), noFiles
	}
}
