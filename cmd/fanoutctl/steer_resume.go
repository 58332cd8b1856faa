package main

import (
	"context"
	"fmt"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// effectOfFailure describes each value of a wave's onFailure.
var effectOfFailure = map[string]string{
	catalog.OnFailurePause:    "pauses again",
	catalog.OnFailureAbort:    "ends",
	catalog.OnFailureRollback: "is rolled back",
}

// confirmResume warns if a rollout would fail as soon as it is resumed. It then asks whether to resume it, but only
// on a terminal, since scripts run the command without --yes.
func (a *app) confirmResume(ctx context.Context, c *client.Client, id string, yes bool) error {
	resp, err := getRollouts(ctx, c, id)
	if err != nil {
		return err
	}

	for _, r := range resp.GetRollouts() {
		warning := resumeWarning(r)
		if r.GetId() != id || warning == "" {
			continue
		}
		fmt.Fprintln(a.stderr, warning)
		if a.canAsk && !yes {
			return a.confirm(ctx, "Resume rollout "+screen.Clean(id)+" anyway?", "the rollout was not changed")
		}
	}
	return nil
}

// resumeWarning describes how a rollout would fail as soon as it is resumed. It returns "" if it would continue.
func resumeWarning(r *catalogv1.Rollout) string {
	wave, failed := running.FailsOnResume(r)
	if wave == nil {
		return ""
	}
	return fmt.Sprintf("Warning: the rollout %s at once, because wave %s has too many failed groups: %s.\n"+
		"To continue instead, first run: fanoutctl rollout skip %s %s (or retry)",
		effectOfFailure[wave.GetOnFailure()], screen.Clean(wave.GetName()), screen.Clean(shortList(failed)),
		screen.Clean(r.GetId()), screen.Clean(failed[0]))
}
