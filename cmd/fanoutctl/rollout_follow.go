package main

import (
	"context"
	"errors"
	"fmt"
	"slices"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/view"
)

// This file follows a rollout to its end, for "rollout watch" and for --wait of the commands that start or
// roll back a rollout.
//
// The functions whose names end in Verdict turn the result of a rollout into the result of the command: nil
// for success, or an exitError with the exit code.

// errRolloutEnded is the signal with which followRollout stops its stream when the rollout has ended. It is no
// failure, and the user never sees it.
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
	// awaitFrozen is like awaitRollback, for a "rollback --frozen" after an earlier rollback. That one has skipped
	// the frozen groups, and has ended the rollout. So this mode does not stop at the end of the rollout, but
	// waits until each group is rolled back or has failed.
	awaitFrozen
)

// followRollout prints the progress of a rollout until it ends, and returns an error with the exit code for
// its result. It reconnects if the connection is lost.
func (a *app) followRollout(ctx context.Context, c *client.Client, id string, mode followMode) error {
	// With --wait and JSON or YAML output, stdout is reserved for the final document.
	watcher := &rolloutWatcher{app: a, progressToStdout: mode == watchAll || a.flags.output == "table"}
	if mode != watchAll {
		watcher.log = &rolloutLog{}
		defer watcher.log.pacer.Stop()
	}
	if watcher.progressToStdout {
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
		if mode == awaitFrozen && len(groupsNotRolledBack(doc, catalog.GroupFailed /* except */)) > 0 {
			return nil
		}
		return errRolloutEnded
	}

	err := a.retryOnDisconnect(ctx, c, &responded, note, func(ctx context.Context) error {
		const noTimeout = 0 // A rollout may not change for a long time.
		err := client.ReceiveEach(ctx, noTimeout, c.Rollouts, &adminv1.RolloutsRequest{Id: id, Watch: true}, onResponse)
		if err == nil {
			err = errors.New("the agent closed the connection before the rollout ended; to see its state, run: fanoutctl rollout show " + id)
		}
		return err
	})
	err = explainError(ctx, c, err)

	// The rollout has ended. Print the result, and convert it to an exit code.
	if errors.Is(err, errRolloutEnded) {
		if !watcher.progressToStdout {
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

	// progressToStdout is true if the progress is written to stdout. Otherwise it is written to stderr, and stdout gets
	// only the final JSON or YAML document.
	progressToStdout bool
	// display is nil unless progressToStdout is true.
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
	case w.progressToStdout && w.app.flags.output != "table":
		changed := old == nil || len(doc.Changes(old)) > 0 || len(old.Steps) != len(doc.Steps)
		if !changed && !doc.Over() {
			return nil
		}
		return w.app.printLine(doc)
	}

	out := w.app.stdout
	if !w.progressToStdout {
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
			if wasGivenRelease(g) && g.Phase != catalog.GroupRolledBack && !slices.Contains(except, g.Phase) {
				groups = append(groups, g.Group)
			}
		}
	}
	return groups
}

// wasGivenRelease reports whether the rollout has given the release to a group at least once.
func wasGivenRelease(g view.RolloutGroup) bool { return g.Attempts > 0 }

// printFailedGroups prints why groups have failed to roll back, for the first few of them. The reasons name
// the sites.
func (a *app) printFailedGroups(r view.Rollout) {
	const maxGroups = 10
	printed := 0
	for _, w := range r.Waves {
		for _, g := range w.Groups {
			failed := wasGivenRelease(g) && g.Phase == catalog.GroupFailed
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
