package main

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	"github.com/fanout-io/fanout/pkg/catalog"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// leaveAnswer is the answer to askOthers that leaves the other refs of a superseded rollout as they are.
const leaveAnswer = "leave"

// addOthersFlag adds --others, which decides what happens to the other refs of a superseded (replaced)
// rollout. For example, if a new rollout of app/web supersedes an active rollout of app/web and app/db, the
// other ref is app/db.
func (a *app) addOthersFlag(cmd *cobra.Command, req *adminv1.StartRolloutRequest) {
	cmd.Flags().StringVar(&req.Others, "others", "", "with --supersede: finish or rollback the other refs of these rollouts (default: they stay as they are)")
	a.completeFlag(cmd, "others", fixedCompletion(catalog.OthersFinish, catalog.OthersRollback))
}

// askOthers asks what should happen to the other refs of superseded rollouts, if those refs have reached some
// groups already. It stores the answer in req.Others. It does not ask if --others is set.
func (a *app) askOthers(ctx context.Context, req *adminv1.StartRolloutRequest, superseded []*adminv1.SupersededRollout) error {
	if req.GetOthers() != "" {
		return nil
	}

	var partlyReleasedRefs []string
	for _, s := range superseded {
		otherRefs := s.GetLeft()
		groupsReached := s.GetReleased()
		if groupsReached > 0 && len(otherRefs) > 0 {
			partlyReleasedRefs = append(partlyReleasedRefs, fmt.Sprintf("%s, which rollout %s released to %d of %d groups",
				strings.Join(otherRefs, ", "), s.GetId(), groupsReached, s.GetGroups()))
		}
	}
	if len(partlyReleasedRefs) == 0 {
		return nil
	}

	validate := func(text string) error {
		switch text {
		case catalog.OthersFinish, catalog.OthersRollback, leaveAnswer:
			return nil
		}
		return errors.New("write finish, rollback or leave")
	}
	fmt.Fprintf(a.stderr, "\nHalf way are %s.\n", screen.Clean(strings.Join(partlyReleasedRefs, "; ")))
	answer, err := a.askQuestion(ctx,
		"Write finish to complete them, rollback to undo them, or leave to keep them as they are", "", validate)
	if err != nil {
		return err
	}

	// The request has no word for "leave". That is what an empty Others means.
	if answer != leaveAnswer {
		req.Others = answer
	}
	return nil
}
