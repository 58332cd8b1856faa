package main

import (
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/restored"
	"github.com/fanout-io/fanout/internal/wait"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// groupAnswerTimeout is how long the groups may take to find a headquarters that has just started, and to
// answer it.
const groupAnswerTimeout = 30 * time.Second

// finishFlags are the flags of "restore --finish".
type finishFlags struct {
	yes bool
	// order is the instruction for the agent. It has the values of all other flags.
	order treev1.RecoveryOrder
}

func (f *finishFlags) add(cmd *cobra.Command) {
	cmd.Flags().BoolVar(&f.yes, "yes", false, "finish without asking, and confirm that the settings are complete")
	cmd.Flags().BoolVar(&f.order.DryRun, "dry-run", false, "with --finish: only show what the tree knows beyond the backup")
	cmd.Flags().BoolVar(&f.order.SkipOffline, "skip-offline", false, "finish although some groups have not answered")
	cmd.Flags().StringArrayVar(&f.order.Replace, "replace", nil, "`EPOCH` of another restored headquarters, whose groups must follow this one")
	cmd.Flags().BoolVar(&f.order.WithoutPolicies, "without-policies", false, "publish the pushes that wait for a lost policy")
}

// finishRestore runs "restore --finish", the last step of a restore. It prints a report about the groups'
// records that are newer than the backup, asks for confirmation, and then lets the groups follow the restored
// headquarters.
func (a *app) finishRestore(ctx context.Context, c *client.Client, flags *finishFlags) error {
	report, err := a.awaitAnswers(ctx, c)
	if err != nil {
		return err
	}
	if flags.order.DryRun {
		return a.print(restored.Of(report))
	}

	if !report.GetFinished() {
		if err := a.confirmFinish(ctx, report, flags); err != nil {
			return err
		}
	}

	r, err := client.Call(ctx, c.FinishRestore, &adminv1.FinishRestoreRequest{Order: &flags.order})
	if err != nil {
		return err
	}
	return a.print(restored.Of(r.GetReport()))
}

// confirmFinish prints the report, and asks whether to finish the restore. It returns nil if the request to
// finish should be sent.
func (a *app) confirmFinish(ctx context.Context, report *treev1.RecoveryReport, flags *finishFlags) error {
	printReport := func() { fmt.Fprint(a.stderr, a.textOf(restored.Of(report), a.stderrCaps)) }

	if willRefuseFinish(report, flags.order.SkipOffline) {
		// A question would be pointless. The request is still sent, so that the user gets the agent's error,
		// which the report explains.
		printReport()
		return nil
	}
	if flags.yes {
		return nil
	}

	printReport()
	if !a.canAsk {
		return wrongUsage("confirmation is required, but this is not a terminal",
			"To finish without confirmation, use --yes.")
	}
	return a.confirm(ctx, "Are the settings complete, and should all groups follow this headquarters?",
		"the restore is not finished")
}

// willRefuseFinish reports whether the agent is going to refuse to finish the restore.
func willRefuseFinish(report *treev1.RecoveryReport, skipOffline bool) bool {
	if oldHeadquartersAnswers(report) {
		return true
	}
	return len(report.GetMissing()) > 0 && !skipOffline
}

// oldHeadquartersAnswers reports whether the headquarters that the restore should replace is still reachable.
// Former is the address at which it answers.
func oldHeadquartersAnswers(report *treev1.RecoveryReport) bool { return report.GetFormer() != "" }

// awaitAnswers waits until the restored headquarters has loaded the backup, and the groups directly below it
// have reported their records. It returns the latest report. If groupAnswerTimeout passes first, that is not an
// error: the report names the missing groups.
func (a *app) awaitAnswers(ctx context.Context, c *client.Client) (*treev1.RecoveryReport, error) {
	deadline := time.Now().Add(groupAnswerTimeout)
	for first := true; ; first = false {
		// A dry run only fetches the report.
		r, err := client.Call(ctx, c.FinishRestore, &adminv1.FinishRestoreRequest{Order: &treev1.RecoveryOrder{DryRun: true}})
		if err != nil {
			return nil, err
		}

		if r.GetLoading() {
			// The groups' time to answer begins only when the backup is loaded.
			deadline = time.Now().Add(groupAnswerTimeout)
		} else if !needsMoreAnswers(r.GetReport()) || time.Now().After(deadline) {
			return r.GetReport(), nil
		}

		if first {
			fmt.Fprintln(a.stderr, "Waiting for the backup to load, and for the groups to answer.")
		}
		if !wait.Sleep(ctx, time.Second) {
			return nil, context.Cause(ctx)
		}
	}
}

// needsMoreAnswers reports whether it is worth waiting for groups that have not answered yet.
func needsMoreAnswers(report *treev1.RecoveryReport) bool {
	if report.GetFinished() {
		return false
	}
	if oldHeadquartersAnswers(report) {
		return false // The restore can't be finished, whatever the groups answer.
	}
	return len(report.GetMissing()) > 0
}
