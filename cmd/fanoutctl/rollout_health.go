package main

import (
	"fmt"
	"strings"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/pkg/view"
)

// printHealth prints warnings about the workloads of a rollout that has ended. It names the groups in which
// the release is not healthy, does not run at all, or still runs after a rollback.
func (a *app) printHealth(rollout view.Rollout) {
	isRolledBack := rollout.Undone != nil

	var lines, groupsNotRunning []string
	for _, w := range rollout.Waves {
		for _, g := range w.Groups {
			// Running is what the clusters of the group have reported about the release, if anything.
			workloads := g.Running
			if workloads == nil {
				continue
			}
			if workloads.State == running.Unused {
				groupsNotRunning = append(groupsNotRunning, g.Group)
				continue
			}
			if warning := healthWarning(workloads.State, isRolledBack); warning != "" {
				lines = append(lines, fmt.Sprintf("Warning: the release %s in %s: %s", warning, g.Group, workloads.Summary))
			}
		}
	}

	// Each line so far is about one group. Their number has the same limit as a list of sites.
	if more := len(lines) - maxSitesNamed; more > 0 {
		rest := fmt.Sprintf("… and %d more; to see them, run: fanoutctl rollout show %s", more, rollout.ID)
		lines = append(lines[:maxSitesNamed], rest)
	}

	// After a rollback the release should not run, so these two facts no longer matter.
	if !isRolledBack {
		if len(groupsNotRunning) > 0 {
			lines = append(lines, "These groups do not run the release: "+formatSiteNames(groupsNotRunning))
		}
		if len(rollout.Untested) > 0 {
			lines = append(lines, "Warning: no canary ran these images: "+strings.Join(rollout.Untested, ", "))
		}
	}

	for _, line := range lines {
		fmt.Fprintln(a.stderr, screen.Clean(line))
	}
}

// healthWarning returns the words that follow "the release" in a warning about a group whose workloads have
// the given state. It returns "" if the state needs no warning.
func healthWarning(state string, rolledBack bool) string {
	if rolledBack {
		return warningAfterRollback(state)
	}

	switch state {
	case running.Healthy:
		return ""
	case running.Failing:
		return "is not healthy"
	}
	return "is not known to be healthy"
}

// warningAfterRollback is healthWarning for a rollout that was rolled back, whose release should be gone.
func warningAfterRollback(state string) string {
	switch state {
	case running.NotDeployed:
		return ""
	case running.Unknown:
		return "may still run"
	}
	return "still runs"
}
