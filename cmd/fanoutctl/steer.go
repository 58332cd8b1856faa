package main

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/names/upgraderef"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// steerAction describes a subcommand of "rollout" that controls ("steers") a rollout, such as "pause" or
// "rollback". All of them send the same request with different verbs, so steerCommand builds them all from the
// table steerActions.
type steerAction struct {
	// verb is the name of the subcommand, and the verb of the request. short and long are its help.
	verb, short, long string

	// takesGroup is true if the action applies to one group, which is the second argument.
	takesGroup bool
	// confirmation is the question to ask before the action, with %s for the rollout's ID. It is empty if the action
	// needs no confirmation.
	confirmation string
	// pastValues are the values of --past, which names a blocker that the rollout should go past, such as a
	// failed check. If there are none, the subcommand has no such flag.
	pastValues []string
	// appliesTo selects the rollouts that shell completion offers for the action.
	appliesTo func(*catalogv1.Rollout) bool
}

// steerActions lists all subcommands that control a rollout.
var steerActions = []steerAction{
	{
		verb:      catalog.SteerPause,
		short:     "Pause a rollout",
		appliesTo: activeOutsidePhase(catalog.RolloutPaused),
		long: `Pause the rollout. Groups that have already started are completed; no other group starts until you
resume the rollout.`,
	},
	{
		verb:      catalog.SteerResume,
		short:     "Resume a paused rollout",
		appliesTo: activeInPhase(catalog.RolloutPaused),
		long: `Resume the rollout where it was paused. Failures that caused the pause are accepted; a failed gate
is tried again. A group that has failed during the pause counts only if it has not recovered. If that
makes the rollout roll back, end or pause again, the command says so, and asks first on a terminal.`,
	},
	{
		verb:      catalog.SteerApprove,
		short:     "Approve a gate that waits for approval",
		appliesTo: activeInPhase(catalog.RolloutAwaitingApproval),
		long:      `Approve the gate that waits for approval, before or after the current wave.`,
	},
	{
		verb:      catalog.SteerReject,
		short:     "Reject a gate that waits for approval",
		appliesTo: activeInPhase(catalog.RolloutAwaitingApproval),
		long: `Reject the gate that waits for approval. The gate fails, and the plan's onFailure setting applies:
pause, abort or rollback.`,
	},
	{
		verb:       catalog.SteerContinue,
		short:      "Continue without a check, a window or in spite of failures",
		appliesTo:  isActiveRollout,
		pastValues: []string{catalog.PastCheck, catalog.PastWindow, catalog.PastFailures},
		long: `Continue the rollout although its current wave waits for something, or had failures:

  --past check     ignores the check that the wave waits for, or that has failed
  --past window    ignores that the window of the wave is closed
  --past failures  ignores failed groups of the wave, including those that fail later

This needs the role approver. The history of the rollout records who did it, when and why.`,
	},
	{
		verb:       catalog.SteerSkip,
		short:      "Skip a group",
		takesGroup: true,
		appliesTo:  isActiveRollout,
		long: `Continue the rollout without waiting for the group. If the rollout has not reached the group yet,
the group keeps its current images. Otherwise it still gets the new ones as soon as it can.`,
	},
	{
		verb:       catalog.SteerRetry,
		short:      "Retry a group that failed or was skipped",
		takesGroup: true,
		appliesTo:  isActiveRollout,
		long: `Retry the group while its wave is active; its soak then starts again. A skipped
group whose wave has not started is included again.`,
	},
	{
		verb:         catalog.SteerAbort,
		short:        "Stop a rollout and keep what it changed",
		appliesTo:    isActiveRollout,
		confirmation: "Abort rollout %s? Groups that have the release keep it.",
		long: `Stop the rollout. Groups that have the release keep it, and all other groups keep their current
images. The next promotion starts from there.
While a rollout is being rolled back, this only ends the wait: all groups still return to their previous images.`,
	},
	{
		verb:         catalog.SteerRollback,
		short:        "Undo a rollout in all groups",
		confirmation: "Roll back rollout %s? All groups return to their previous images.",
		appliesTo: func(r *catalogv1.Rollout) bool {
			// A settled rollout can't be rolled back any more.
			return !r.GetSettled() && r.GetPhase() != catalog.RolloutRollingBack
		},
		long: `Return all groups that have the release to their previous images, all at once. A group that does not
answer returns when it can, and no other group waits for it. The content is still there, so nothing
is transferred. Tags that the rollout created are deleted.
You can roll back the last three releases of a tag, newest first. That is possible for holds.duration after
a rollout has ended, unless somebody pushed to the tag or a hundred newer rollouts have ended.

A frozen group keeps its tags. With --frozen, its tags that have images of this rollout return to the
previous ones, too. All other changes, including later releases, wait for the end of the freeze.
You can also run the command again with --frozen later.

Exit codes with --wait: 0 all groups have returned; 3 some have not, because they are offline, frozen
or failed, or serve the release by a tag that they no longer follow; 1 the rollback was refused or
aborted; 5 timed out (--timeout). If you add --frozen after the rollback has ended, a timeout exits
with 3. Even without --wait, the exit code is 3 if groups had the image before the rollout, and keep it.`,
	},
	{
		verb:         catalog.SteerFinalize,
		short:        "Make an upgrade of fanout final",
		confirmation: "Make the upgrade of rollout %s final? No site can go back to its previous version afterwards.",
		appliesTo: func(r *catalogv1.Rollout) bool {
			return upgraderef.InRollout(r) && r.GetPhase() == catalog.RolloutSucceeded && !r.GetSettled()
		},
		long: `Make an upgrade through the tree final, which otherwise happens seven days after its rollout has
succeeded. The groups then raise their feature level, and the next upgrade can begin. The rollout
can no longer be rolled back. docs/upgrade.md has all steps.`,
	},
}

// activeInPhase returns a filter for the active rollouts that are in phase.
func activeInPhase(phase string) func(*catalogv1.Rollout) bool {
	return func(r *catalogv1.Rollout) bool { return isActiveRollout(r) && r.GetPhase() == phase }
}

// activeOutsidePhase returns a filter for the active rollouts that are not in phase.
func activeOutsidePhase(phase string) func(*catalogv1.Rollout) bool {
	return func(r *catalogv1.Rollout) bool { return isActiveRollout(r) && r.GetPhase() != phase }
}

// steerFlags are the flags of an action that are not fields of its request. Only "rollback" has --frozen and --wait.
type steerFlags struct {
	yes, frozen, wait bool
}

// takesPast reports whether the action has the flag --past. It then requires that flag, and --reason.
func (s steerAction) takesPast() bool { return len(s.pastValues) > 0 }

// steerCommand builds the subcommand for an action.
func (a *app) steerCommand(action steerAction) *cobra.Command {
	req := &adminv1.SteerRolloutRequest{Verb: action.verb}
	var flags steerFlags

	use := action.verb + " ID"
	argsText := "the ID of a rollout"
	argCount := 1
	exampleArgs := "7f3a9c"
	if action.takesGroup {
		use += " GROUP"
		argsText = "the ID of a rollout and a GROUP"
		argCount = 2
		exampleArgs = "7f3a9c hq/guangdong"
	}
	if action.takesPast() {
		use += " --past " + strings.Join(action.pastValues, "|") + " --reason R"
		exampleArgs += " --past " + action.pastValues[0]
	}

	cmd := &cobra.Command{
		Use:               use,
		Short:             action.short,
		Long:              action.long,
		Example:           action.example(exampleArgs),
		Args:              argsBetween(argCount, argCount, argsText),
		ValidArgsFunction: a.completeRollouts(action.appliesTo, action.takesGroup),
		RunE: func(cmd *cobra.Command, args []string) error {
			if action.takesGroup {
				req.Group = args[1]
			}
			return a.runSteer(cmd.Context(), action, args[0], req, flags)
		},
	}

	cmd.Flags().StringVar(&req.Reason, "reason", "", "reason to show in the history of the rollout")
	if action.takesPast() {
		cmd.Flags().StringVar(&req.Past, "past", "", "what to ignore: "+strings.Join(action.pastValues, ", ")+" (required)")
		requireFlags(cmd, "past", "reason")
		a.completeFlag(cmd, "past", fixedCompletion(action.pastValues...))
	}
	if action.verb == catalog.SteerRollback {
		cmd.Aliases = []string{"undo"}
		cmd.Flags().BoolVar(&flags.frozen, "frozen", false, "also roll back groups that are frozen; needs the role operator, too")
		cmd.Flags().BoolVar(&flags.wait, "wait", false, "return when the rollback has ended")
	}

	yesHelp := "accepted for scripts; this command asks for no confirmation"
	if action.confirmation != "" || action.verb == catalog.SteerResume {
		yesHelp = "do not ask for confirmation"
	}
	cmd.Flags().BoolVar(&flags.yes, "yes", false, yesHelp)
	return cmd
}

// example returns the examples for the help, with args as the arguments. An action with --past requires a
// reason, so it has no example without --reason.
func (s steerAction) example(args string) string {
	withReason := fmt.Sprintf("  fanoutctl rollout %s %s --reason \"seen on the dashboard\"", s.verb, args)
	if s.takesPast() {
		return withReason
	}
	return fmt.Sprintf("  fanoutctl rollout %s %s\n", s.verb, args) + withReason
}

// runSteer applies an action to the rollout that the user has named. It checks the flags, asks for confirmation
// if the action needs that, and then sends req.
func (a *app) runSteer(
	ctx context.Context, action steerAction, rolloutName string, req *adminv1.SteerRolloutRequest, flags steerFlags,
) error {
	if flags.frozen {
		req.Past = catalog.PastFreezes
		action.confirmation = "Roll back rollout %s? All groups return to their previous images, also frozen ones."
	}

	if action.takesPast() && strings.TrimSpace(req.GetReason()) == "" {
		return wrongUsage("--reason is empty", "Say why the rollout continues; the reason stays in its history.")
	}
	mustConfirm := action.confirmation != "" && !flags.yes
	if mustConfirm && !a.canAsk {
		verb := strings.Replace(action.verb, "rollback", "roll back", 1)
		return wrongUsage("confirmation is required, but this is not a terminal",
			"To "+verb+" without confirmation, use --yes.")
	}

	return a.withRollout(ctx, rolloutName, func(ctx context.Context, c *client.Client, id string) error {
		if id != rolloutName {
			fmt.Fprintf(a.stderr, "%s names rollout %s.\n", screen.Clean(rolloutName), screen.Clean(id))
		}
		req.Id = id

		if action.verb == catalog.SteerFinalize {
			a.warnOfSitesWithoutUpgrade(ctx, c)
		}
		if mustConfirm {
			if err := a.confirmSteer(ctx, c, action, id); err != nil {
				return err
			}
		}
		if action.verb == catalog.SteerResume {
			if err := a.confirmResume(ctx, c, id, flags.yes); err != nil {
				return err
			}
		}
		if flags.yes && action.verb == catalog.SteerRollback {
			a.warnOfIncompleteRollouts(ctx, c, id)
		}
		return a.steerRollout(ctx, c, req, flags.wait)
	})
}

// confirmSteer prints the rollout, and asks whether to carry out the action.
func (a *app) confirmSteer(ctx context.Context, c *client.Client, action steerAction, id string) error {
	r, err := getRollouts(ctx, c, id)
	if err != nil {
		return err
	}
	doc, err := rolloutDocument(r, id)
	if err != nil {
		return err
	}
	// A settled rollout is final, so the agent will refuse to begin a rollback. Skip the question then. The caller
	// sends the request, and gets the agent's reason.
	rollbackHasBegun := doc.Undone != nil
	isTooLate := doc.Settled && !rollbackHasBegun
	if action.verb == catalog.SteerRollback && isTooLate {
		return nil
	}

	fmt.Fprint(a.stderr, a.textOf(doc, a.stderrCaps))
	question := fmt.Sprintf(action.question(doc), id)
	if action.verb == catalog.SteerRollback {
		question += describeRollbackEffects(doc)
	}
	return a.confirm(ctx, question, "the rollout was not changed")
}

// warnOfIncompleteRollouts warns if a rollback returns some groups to the images of an earlier, incomplete
// rollout (HalfWay). Those images never reached all groups, so they may be bad too. It is called only with
// --yes. Without --yes, the confirmation has the same warning.
func (a *app) warnOfIncompleteRollouts(ctx context.Context, c *client.Client, id string) {
	r, err := getRollouts(ctx, c, id)
	if err != nil {
		return // Failing to warn must not prevent a rollback.
	}
	for _, earlierID := range r.GetHalfWay() {
		fmt.Fprintf(a.stderr, "Warning: groups that had rollout %s, which did not reach all, return to its images.\n"+
			"To take them back, too, run: fanoutctl rollout rollback %[1]s\n", screen.Clean(earlierID))
	}
}

// warnOfSitesWithoutUpgrade names the sites that are not known to run the upgrade. A rollout succeeds without offline
// groups, and a site can take its build back later.
func (a *app) warnOfSitesWithoutUpgrade(ctx context.Context, c *client.Client) {
	const ref = upgraderef.Repository + ":" + upgraderef.Tag
	var sites []string
	for _, site := range getSiteStates(ctx, c, ref) {
		hasUpgrade := site.GetState() == string(states.Delivered) && site.GetDigest() != ""
		if !hasUpgrade {
			sites = append(sites, site.GetSite())
		}
	}
	if len(sites) > 0 {
		fmt.Fprintf(a.stderr, "Warning: the new version is not known to run at %s.\nTo see why, run: fanoutctl where %s\n",
			screen.Clean(shortList(sites)), ref)
	}
}

// warnOfKeptImages names the groups that keep an image after a rollback, because they had it before the
// rollout.
func (a *app) warnOfKeptImages(r *catalogv1.Rollout) {
	keptBy := map[string][]string{}
	for _, g := range r.GetGroups() {
		for _, ref := range catalog.Kept(r, g) {
			keptBy[ref] = append(keptBy[ref], g.GetGroup())
		}
	}

	for _, ref := range slices.Sorted(maps.Keys(keptBy)) {
		fmt.Fprintf(a.stderr, "Warning: this image of %s stays at %s, which had it before the rollout.\n"+
			"To replace it there, promote the earlier image after the rollback: fanoutctl promote %[1]s@DIGEST\n",
			screen.Clean(ref), screen.Clean(shortList(keptBy[ref])))
	}
}

// describeRollbackEffects returns sentences about the less obvious effects of a rollback, to append to its
// confirmation. They name:
//
//   - The refs that stay, because another rollout needs the same image (SharedWith) or has changed the ref
//     since (SupersededBy).
//   - The tags that are deleted.
//   - The earlier, incomplete rollouts whose images some groups get back (HalfWay).
func describeRollbackEffects(rollout view.Rollout) string {
	// refsByRollout has the refs that stay, by the ID of the rollout that is the reason.
	refsByRollout := map[string][]string{}
	for _, ref := range slices.Sorted(maps.Keys(rollout.SharedWith)) {
		id := rollout.SharedWith[ref]
		refsByRollout[id] = append(refsByRollout[id], ref)
	}
	for _, ref := range rollout.Refs {
		if ref.SupersededBy != "" {
			refsByRollout[ref.SupersededBy] = append(refsByRollout[ref.SupersededBy], ref.Ref)
		}
	}

	var out strings.Builder
	for _, id := range slices.Sorted(maps.Keys(refsByRollout)) {
		fmt.Fprintf(&out, " Groups that have rollout %s keep its %s.", id, shortList(refsByRollout[id]))
	}
	if added := refsAddedBy(rollout); len(added) > 0 {
		fmt.Fprintf(&out, " New tags are deleted: %s.", shortList(added))
	}
	for _, id := range rollout.HalfWay {
		fmt.Fprintf(&out, " Groups that had rollout %s, which did not reach all, return to its images; it can be rolled back, too.", id)
	}
	return screen.Clean(out.String())
}

// refsAddedBy returns the refs that a rollout has created. A rollback deletes those refs.
func refsAddedBy(rollout view.Rollout) (refs []string) {
	for i, ref := range rollout.Refs {
		// A ref that another rollout has changed or still needs is not deleted.
		belongsToOtherRollout := ref.SupersededBy != "" || rollout.SharedWith[ref.Ref] != ""
		if !belongsToOtherRollout && isRefCreatedBy(rollout, i) {
			refs = append(refs, ref.Ref)
		}
	}
	return refs
}

// isRefCreatedBy reports whether rollout has created rollout.Refs[i]: some group lacked the tag before, and no group had
// another image under it.
func isRefCreatedBy(rollout view.Rollout, i int) bool {
	someGroupLacked := false
	for _, w := range rollout.Waves {
		for _, g := range w.Groups {
			// Before has the group's digest of each ref before the rollout, in the order of rollout.Refs.
			if i >= len(g.Before) {
				continue
			}

			switch g.Before[i] {
			case "":
				someGroupLacked = true
			case rollout.Refs[i].Digest:
				// The rollout's own image is no earlier use of the tag: headquarters has had it since the push.
			default:
				return false
			}
		}
	}
	return someGroupLacked
}

// shortList joins the first few names with commas, and counts the others.
func shortList(names []string) string {
	const limit = 5
	if n := len(names); n > limit {
		names = append(names[:limit:limit], fmt.Sprintf("and %d more", n-limit))
	}
	return strings.Join(names, ", ")
}

// question returns the confirmation to ask before the action changes a rollout, with %s for the rollout's ID.
// Aborting a rollback has a different effect than aborting a rollout, so it has its own questions.
func (s steerAction) question(rollout view.Rollout) string {
	isRollingBack := rollout.Phase == catalog.RolloutRollingBack || rollout.ResumePhase == catalog.RolloutRollingBack
	abortsRollback := s.verb == catalog.SteerAbort && isRollingBack
	if !abortsRollback {
		return s.confirmation
	}

	// An older headquarters does not record who began the rollback. There, an abort really stops the rollback.
	isOlderHeadquarters := rollout.Undone == nil
	if isOlderHeadquarters {
		return "Abort the rollback of rollout %s? Groups that have not gone back keep the release."
	}
	return "Stop waiting for rollout %s? All groups still return to their previous images, the last ones when they can."
}

// steerRollout sends an action to headquarters, and prints the rollout. If wait is true, it follows the
// rollback to its end.
func (a *app) steerRollout(ctx context.Context, c *client.Client, req *adminv1.SteerRolloutRequest, wait bool) error {
	resp, err := client.Call(ctx, c.SteerRollout, req)
	if err != nil {
		return err
	}
	rollout := resp.GetRollout()
	isRollback := req.GetVerb() == catalog.SteerRollback

	if reason := resp.GetUnchanged(); reason != "" {
		fmt.Fprintln(a.stderr, "Nothing was changed: "+screen.Clean(reason)+".")
	} else if req.GetPast() == catalog.PastFreezes && !rollsBackFrozenGroups(rollout) {
		fmt.Fprintln(a.stderr, "Frozen groups keep their tags: headquarters is too old to take them back. Upgrade its agents.")
	} else if req.GetVerb() == catalog.SteerFinalize {
		fmt.Fprintln(a.stderr, "The upgrade is final.")
	}

	// Groups that had the image before the rollout keep it after a rollback. If headquarters lists those images,
	// the command's error names them at the end. Otherwise they are worked out here.
	listsKeptImages := len(rollout.GetKept()) > 0
	if isRollback && !listsKeptImages {
		a.warnOfKeptImages(rollout)
	}

	if wait {
		return a.followRollout(ctx, c, req.GetId(), rollbackFollowMode(resp))
	}

	now := time.Now()
	doc := view.RolloutOf(rollout, nil /* sites */, &now)
	if err := a.print(doc); err != nil {
		return err
	}
	if isRollback {
		return keptImageVerdict(doc)
	}
	return nil
}

// rollsBackFrozenGroups reports whether the record of a rollout's rollback (Undone) includes the frozen groups.
func rollsBackFrozenGroups(r *catalogv1.Rollout) bool { return r.GetUndone().GetFrozen() != nil }

// rollbackFollowMode returns what --wait waits for after headquarters has accepted a rollback.
func rollbackFollowMode(resp *adminv1.SteerRolloutResponse) followMode {
	hadEffect := resp.GetUnchanged() == ""
	if hadEffect && catalog.Ended(resp.GetRollout()) && rollsBackFrozenGroups(resp.GetRollout()) {
		// --frozen was added to a rollback that has already ended, so only the frozen groups remain.
		return awaitFrozen
	}
	return awaitRollback
}
