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

// errRolloutEnded stops the stream of states when the rollout has ended. It is no failure, and the user never
// sees it.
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
	// awaitFrozen is like awaitRollback, for a "rollback --frozen" that follows an ordinary rollback. The ordinary
	// rollback has already ended the rollout, but has skipped the frozen groups. This mode waits for those groups.
	awaitFrozen
)

// isDone reports whether a command in this mode has nothing more to wait for.
func (m followMode) isDone(r view.Rollout) bool {
	if !r.Over() {
		return false
	}
	if m == awaitFrozen {
		// Each group must be rolled back, or have failed.
		return len(groupsNotRolledBack(r, catalog.GroupFailed /* except */)) == 0
	}
	return true
}

// followRollout prints the progress of a rollout until it ends, and returns an error with the exit code for
// its result. It reconnects if the connection is lost.
func (a *app) followRollout(ctx context.Context, c *client.Client, id string, mode followMode) error {
	// With --wait and JSON or YAML output, stdout is reserved for the final document.
	watcher := &rolloutWatcher{app: a, mode: mode, progressToStdout: mode == watchAll || a.flags.output == "table"}
	if mode != watchAll {
		watcher.log = &rolloutLog{}
		defer watcher.log.pacer.Stop()
	}
	if watcher.progressToStdout {
		watcher.display = a.newDisplay()
	}

	err := watcher.showUntilEnd(ctx, c, id)
	if errors.Is(err, errRolloutEnded) {
		return watcher.reportEnd()
	}
	return watcher.reportEarlyStop(ctx, id, err)
}

// rolloutWatcher prints the successive states of a rollout that a command follows.
type rolloutWatcher struct {
	app  *app
	mode followMode

	// progressToStdout is true if the progress is written to stdout. Otherwise it is written to stderr, and stdout gets
	// only the final JSON or YAML document.
	progressToStdout bool
	// display is nil unless progressToStdout is true.
	display *display
	// log selects the changes that are worth a line. If it is nil, every change is printed.
	log *rolloutLog

	// last is the latest state of the rollout. It is nil until the first response.
	last *view.Rollout
	// printedNotes has the messages about a lost connection that were printed already.
	printedNotes textSet
}

// showUntilEnd prints each state of the rollout that the agent sends. It always returns an error:
// errRolloutEnded at the end of the rollout, and otherwise the reason why it has stopped earlier.
func (w *rolloutWatcher) showUntilEnd(ctx context.Context, c *client.Client, id string) error {
	responded := false // retryOnDisconnect reconnects only to an agent that has responded.
	onResponse := func(r *adminv1.RolloutsResponse) error {
		doc, err := rolloutDocument(r, id)
		if err != nil {
			return err
		}
		responded = true
		if err := w.show(doc); err != nil {
			return err
		}
		if w.mode.isDone(doc) {
			return errRolloutEnded
		}
		return nil
	}

	err := w.app.retryOnDisconnect(ctx, c, &responded, w.noteDisconnect, func(ctx context.Context) error {
		const noTimeout = 0 // A rollout may not change for a long time.
		req := &adminv1.RolloutsRequest{Id: id, Watch: true, Versions: w.mode == watchAll}
		if err := client.ReceiveEach(ctx, noTimeout, c.Rollouts, req, onResponse); err != nil {
			return err
		}
		return errors.New("the agent closed the connection before the rollout ended; to see its state, run: fanoutctl rollout show " + id)
	})
	return explainError(ctx, c, err)
}

// reportEnd prints the result of a rollout that has ended, and returns the result of the command.
func (w *rolloutWatcher) reportEnd() error {
	rollout := *w.last
	if !w.progressToStdout {
		if err := w.app.print(rollout); err != nil {
			return err
		}
	}
	w.app.printHealth(rollout)

	if w.mode == awaitRollback || w.mode == awaitFrozen {
		w.app.printFailedGroups(rollout)
		return rollbackVerdict(rollout)
	}
	return rolloutVerdict(rollout)
}

// reportEarlyStop returns the result of a command that has stopped waiting before the end. err is the reason:
// a timeout, an interruption or a failure.
func (w *rolloutWatcher) reportEarlyStop(ctx context.Context, id string, err error) error {
	if w.last == nil {
		return err // Nothing is known about the rollout.
	}

	if errors.Is(err, errTimeout) {
		if w.mode == awaitFrozen {
			// The rollout itself has ended, so the timeout only means that some groups are not rolled back yet.
			return rollbackVerdict(*w.last)
		}
		return &exitError{
			code: exitTimeout,
			text: fmt.Sprintf("timed out after %s (--timeout): rollout %s is %s and continues",
				w.app.flags.timeout, id, w.last.Phase),
			hint: "To watch it, run: fanoutctl rollout watch " + screen.Clean(id),
		}
	}

	wasInterrupted := ctx.Err() != nil
	if wasInterrupted {
		fmt.Fprintf(w.app.stderr, "Rollout %s continues. To watch it, run: fanoutctl rollout watch %s\n",
			screen.Clean(id), screen.Clean(id))
	}
	return err
}

// noteDisconnect reports a lost connection. Unless the table is redrawn in place, it prints each text only once.
func (w *rolloutWatcher) noteDisconnect(text string) {
	if w.drawsInPlace() {
		w.display.note(text)
	} else if w.printedNotes.add(text) {
		fmt.Fprintln(w.app.stderr, screen.Clean(text))
	}
}

// drawsInPlace reports whether each state replaces the previous one on a terminal.
func (w *rolloutWatcher) drawsInPlace() bool { return w.display != nil && w.display.frame != nil }

// show prints a new state of the rollout, in the form that suits the output.
func (w *rolloutWatcher) show(doc view.Rollout) error {
	old := w.last
	w.last = &doc

	switch {
	case w.drawsInPlace():
		return w.display.show(doc)
	case w.progressToStdout && w.app.flags.output != "table":
		return w.printDocument(doc, old)
	}
	return w.printChanges(doc, old)
}

// printDocument prints doc as JSON or YAML if the rollout has changed or ended. old is the previous state, or nil.
func (w *rolloutWatcher) printDocument(doc view.Rollout, old *view.Rollout) error {
	changed := old == nil || len(doc.Changes(old)) > 0 || len(old.Steps) != len(doc.Steps)
	if changed || doc.Over() {
		return w.app.printLine(doc)
	}
	return nil
}

// printChanges prints a line of text for each change. old is the previous state, or nil.
func (w *rolloutWatcher) printChanges(doc view.Rollout, old *view.Rollout) error {
	out := w.app.stderr
	if w.progressToStdout {
		out = w.app.stdout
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
// same image before the rollout. r.KeptBy lists those groups, and r.KeptFix is the command that removes it.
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
