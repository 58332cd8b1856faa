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
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// steer is a command that controls a rollout.
type steer struct {
	verb, short, long string
	group             bool     // it applies to one group
	asks              string   // question before it runs; empty if there is none
	past              []string // what it can continue without; empty: it has no such flag
	which             func(*catalogv1.Rollout) bool
}

var steering = []steer{
	{
		verb:  catalog.SteerPause,
		short: "Pause a rollout",
		which: inPhase(catalog.RolloutPaused, false),
		long: `Pause the rollout. Groups that have already started are completed; no other group starts until you
resume the rollout.`,
	},
	{
		verb:  catalog.SteerResume,
		short: "Resume a paused rollout",
		which: inPhase(catalog.RolloutPaused, true),
		long: `Resume the rollout where it was paused. Failures that caused the pause are accepted; a failed gate
is tried again.`,
	},
	{
		verb:  catalog.SteerApprove,
		short: "Approve a gate that waits for approval",
		which: inPhase(catalog.RolloutAwaitingApproval, true),
		long:  `Approve the gate that waits for approval, before or after the current wave.`,
	},
	{
		verb:  catalog.SteerReject,
		short: "Reject a gate that waits for approval",
		which: inPhase(catalog.RolloutAwaitingApproval, true),
		long: `Reject the gate that waits for approval. The gate fails, and the plan's onFailure setting applies:
pause, abort or rollback.`,
	},
	{
		verb:  catalog.SteerContinue,
		short: "Continue without a check, a window or in spite of failures",
		which: going,
		past:  []string{catalog.PastCheck, catalog.PastWindow, catalog.PastFailures},
		long: `Continue the rollout although its current wave waits for something, or had failures:

  --past check     ignores the check that the wave waits for, or that has failed
  --past window    ignores that the window of the wave is closed
  --past failures  ignores failed groups of the wave, including those that fail later

This needs the role approver. The history of the rollout records who did it, when and why.`,
	},
	{
		verb:  catalog.SteerSkip,
		short: "Skip a group",
		group: true,
		which: going,
		long: `Continue the rollout without waiting for the group. If the rollout has not reached the group yet,
the group keeps its current images. Otherwise it still gets the new ones as soon as it can.`,
	},
	{
		verb:  catalog.SteerRetry,
		short: "Retry a group that failed or was skipped",
		group: true,
		which: going,
		long: `Retry the group while its wave is active; its soak then starts again. A skipped
group whose wave has not started is included again.`,
	},
	{
		verb:  catalog.SteerAbort,
		short: "Stop a rollout and keep what it changed",
		which: going,
		asks:  "Abort rollout %s? Groups that have the release keep it.",
		long: `Stop the rollout. Groups that have the release keep it, and all other groups keep their current
images. The next promotion starts from there.
While a rollout is being rolled back, this only ends the wait: all groups still return to their previous images.`,
	},
	{
		verb:  catalog.SteerRollback,
		short: "Undo a rollout in all groups",
		asks:  "Roll back rollout %s? All groups return to their previous images.",
		which: func(r *catalogv1.Rollout) bool { return !r.GetSettled() && r.GetPhase() != catalog.RolloutRollingBack },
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
}

func inPhase(phase string, in bool) func(*catalogv1.Rollout) bool {
	return func(r *catalogv1.Rollout) bool { return going(r) && (r.GetPhase() == phase) == in }
}

func (a *app) steerCommand(s steer) *cobra.Command {
	req := &adminv1.SteerRolloutRequest{Verb: s.verb}
	var yes, frozen, wait bool
	use := s.verb + " ID"
	what := "the ID of a rollout"
	n := 1
	example := "7f3a9c"
	if s.group {
		use += " GROUP"
		what = "the ID of a rollout and a GROUP"
		n = 2
		example = "7f3a9c hq/guangdong"
	}
	if len(s.past) > 0 {
		use = use + " --past " + strings.Join(s.past, "|") + " --reason R"
		example = example + " --past " + s.past[0]
	}
	cmd := &cobra.Command{
		Use:               use,
		Short:             s.short,
		Long:              s.long,
		Example:           s.example(example),
		Args:              args(n, n, what),
		ValidArgsFunction: a.completeRollouts(s.which, s.group),
		RunE: func(cmd *cobra.Command, args []string) error {
			if s.group {
				req.Group = args[1]
			}
			if frozen {
				req.Past = catalog.PastFreezes
				s.asks = "Roll back rollout %s? All groups return to their previous images, also frozen ones."
			}
			if len(s.past) > 0 && strings.TrimSpace(req.GetReason()) == "" {
				return wrongUsage("--reason is empty", "Say why the rollout continues; the reason stays in its history.")
			}
			if s.asks != "" && !yes && !a.asks {
				return wrongUsage("confirmation is required, but this is not a terminal", "To "+strings.Replace(s.verb, "rollback", "roll back", 1)+" without confirmation, use --yes.")
			}
			return a.withRollout(cmd.Context(), args[0], func(ctx context.Context, c *client.Client, id string) error {
				if id != args[0] {
					fmt.Fprintf(a.stderr, "%s names rollout %s.\n", screen.Clean(args[0]), screen.Clean(id))
				}
				req.Id = id
				if s.asks != "" && !yes {
					if err := a.confirmSteer(ctx, c, s, req.GetId()); err != nil {
						return err
					}
				}
				if yes && s.verb == catalog.SteerRollback {
					a.warnOfHalfWay(ctx, c, id)
				}
				return a.steer(ctx, c, req, wait)
			})
		},
	}
	cmd.Flags().StringVar(&req.Reason, "reason", "", "reason to show in the history of the rollout")
	if len(s.past) > 0 {
		cmd.Flags().StringVar(&req.Past, "past", "", "what to ignore: "+strings.Join(s.past, ", ")+" (required)")
		requireFlags(cmd, "past", "reason")
		a.completeFlag(cmd, "past", fixedCompletion(s.past...))
	}
	if s.verb == catalog.SteerRollback {
		cmd.Aliases = []string{"undo"}
		cmd.Flags().BoolVar(&frozen, "frozen", false, "also roll back groups that are frozen; needs the role operator, too")
		cmd.Flags().BoolVar(&wait, "wait", false, "return when the rollback has ended")
	}
	help := "accepted for scripts; this command asks for no confirmation"
	if s.asks != "" {
		help = "do not ask for confirmation"
	}
	cmd.Flags().BoolVar(&yes, "yes", false, help)
	return cmd
}

// example returns the examples of a command.
func (s steer) example(args string) string {
	with := fmt.Sprintf("  fanoutctl rollout %s %s --reason \"seen on the dashboard\"", s.verb, args)
	if len(s.past) > 0 {
		return with
	}
	return fmt.Sprintf("  fanoutctl rollout %s %s\n", s.verb, args) + with
}

// confirmSteer shows the rollout and asks for confirmation.
func (a *app) confirmSteer(ctx context.Context, c *client.Client, s steer, id string) error {
	r, err := rollouts(ctx, c, id)
	if err != nil {
		return err
	}
	doc, err := oneRollout(r, id)
	if err != nil {
		return err
	}
	if s.verb == catalog.SteerRollback && doc.Settled && doc.Undone == nil {
		return nil // the agent says why it is too late
	}
	fmt.Fprint(a.stderr, a.textOf(doc, a.err))
	question := fmt.Sprintf(s.question(doc), id)
	if s.verb == catalog.SteerRollback {
		question += staying(doc)
	}
	return a.confirm(ctx, question, "the rollout was not changed")
}

// warnOfHalfWay tells a script what the confirmation tells a person: a rollback returns some groups to a release that
// did not reach all, and so may be bad, too.
func (a *app) warnOfHalfWay(ctx context.Context, c *client.Client, id string) {
	r, err := rollouts(ctx, c, id)
	if err != nil {
		return // a warning must not prevent a rollback
	}
	for _, earlier := range r.GetHalfWay() {
		fmt.Fprintf(a.stderr, "Warning: groups that had rollout %s, which did not reach all, return to its images.\n"+
			"To take them back, too, run: fanoutctl rollout rollback %[1]s\n", screen.Clean(earlier))
	}
}

// warnOfKeptImages names the groups in which a rollback leaves the image, since they had it before the rollout.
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
			screen.Clean(ref), screen.Clean(firstOf(keptBy[ref])))
	}
}

// staying names the refs that do not go back with a rollout where another one has changed them since, or needs the same image.
func staying(r view.Rollout) string {
	refs := map[string][]string{}
	for _, ref := range slices.Sorted(maps.Keys(r.SharedWith)) {
		refs[r.SharedWith[ref]] = append(refs[r.SharedWith[ref]], ref)
	}
	for _, x := range r.Refs {
		if x.SupersededBy != "" {
			refs[x.SupersededBy] = append(refs[x.SupersededBy], x.Ref)
		}
	}
	var out strings.Builder
	for _, id := range slices.Sorted(maps.Keys(refs)) {
		fmt.Fprintf(&out, " Groups that have rollout %s keep its %s.", id, firstOf(refs[id]))
	}
	if added := addedBy(r); len(added) > 0 {
		fmt.Fprintf(&out, " New tags are deleted: %s.", firstOf(added))
	}
	for _, id := range r.HalfWay {
		fmt.Fprintf(&out, " Groups that had rollout %s, which did not reach all, return to its images; it can be rolled back, too.", id)
	}
	return screen.Clean(out.String())
}

// addedBy returns the refs that are deleted in a rollback: some groups had none before the rollout, and none had another image.
// Headquarters has had the image since its push.
func addedBy(r view.Rollout) (refs []string) {
	for i, x := range r.Refs {
		added := false
		replaced := x.SupersededBy != "" || r.SharedWith[x.Ref] != ""
		for _, w := range r.Waves {
			for _, g := range w.Groups {
				if i < len(g.Before) {
					added = added || g.Before[i] == ""
					replaced = replaced || g.Before[i] != "" && g.Before[i] != x.Digest
				}
			}
		}
		if added && !replaced {
			refs = append(refs, x.Ref)
		}
	}
	return refs
}

// firstOf lists some refs, shortened.
func firstOf(refs []string) string {
	const limit = 5
	if n := len(refs); n > limit {
		refs = append(refs[:limit:limit], fmt.Sprintf("and %d more", n-limit))
	}
	return strings.Join(refs, ", ")
}

// question returns what is asked before the command changes a rollout.
func (s steer) question(r view.Rollout) string {
	back := r.Phase == catalog.RolloutRollingBack || r.ResumePhase == catalog.RolloutRollingBack
	switch {
	case s.verb != catalog.SteerAbort || !back:
		return s.asks
	case r.Undone == nil: // headquarters has an older version
		return "Abort the rollback of rollout %s? Groups that have not gone back keep the release."
	}
	return "Stop waiting for rollout %s? All groups still return to their previous images, the last ones when they can."
}

func (a *app) steer(ctx context.Context, c *client.Client, req *adminv1.SteerRolloutRequest, wait bool) error {
	r, err := client.Call(ctx, c.SteerRollout, req)
	if err != nil {
		return err
	}
	if r.GetUnchanged() != "" {
		fmt.Fprintln(a.stderr, "Nothing was changed: "+screen.Clean(r.GetUnchanged())+".")
	}
	if req.GetPast() == catalog.PastFreezes && r.GetUnchanged() == "" && r.GetRollout().GetUndone().GetFrozen() == nil {
		fmt.Fprintln(a.stderr, "Frozen groups keep their tags: headquarters is too old to take them back. Upgrade its agents.")
	}
	if req.GetVerb() == catalog.SteerRollback && len(r.GetRollout().GetKept()) == 0 { // otherwise keptVerdict reports them
		a.warnOfKeptImages(r.GetRollout())
	}
	if wait {
		mode := awaitRollback
		if r.GetUnchanged() == "" && catalog.Ended(r.GetRollout()) && r.GetRollout().GetUndone().GetFrozen() != nil {
			mode = awaitFrozen
		}
		return a.follow(ctx, c, req.GetId(), mode)
	}
	now := time.Now()
	doc := view.RolloutOf(r.GetRollout(), nil, &now)
	if err := a.print(doc); err != nil || req.GetVerb() != catalog.SteerRollback {
		return err
	}
	return keptVerdict(doc)
}
