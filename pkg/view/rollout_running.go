package view

import (
	"strings"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/internal/text/reasons"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// This file describes how a release runs in the clusters of a group. Its texts use the word "workloads",
// because "running" is also a phase of rollouts, waves and groups.

const (
	awaitsHealthText = "waits until the release is healthy"
	soakStoppedText  = "the soak is stopped"
)

// isReleaseFailingIn reports whether the wave awaits health, and the release is failing in its group g. The
// failure can begin after the wave has ended.
func (w RolloutWave) isReleaseFailingIn(g RolloutGroup) bool {
	return w.AwaitHealthy && g.Running.state() == running.Failing
}

// ownReason returns the group's reason without the summary of its workloads. A reason can have the form "OWN
// REASON: SUMMARY", and the texts display the summary separately.
func (g RolloutGroup) ownReason() string {
	if g.Running == nil {
		return g.Reason
	}
	return strings.TrimSuffix(strings.TrimSuffix(g.Reason, g.Running.Summary), ": ")
}

// stateText describes the state of the workloads without the cluster and the counts, so that the text can be
// equal for several groups. It returns "" if w is nil.
func (w *workloads) stateText() string {
	if w == nil {
		return ""
	}
	return reasons.Running(&catalogv1.Running{State: w.State, Reason: w.Reason}).GetText()
}

// workloadsLabel returns the label for the reports of clusters. It depends on the rollout, because the reports
// mean something else after a rollback or after the end.
func (r Rollout) workloadsLabel() string {
	switch {
	case r.Undone != nil:
		return "workloads that still have the release"
	case r.Over():
		return "workloads when the rollout ended"
	}
	return "workloads"
}

// workloadsNote describes how the release runs in the groups that share a row of the table. There must be at
// least one group. Groups share a row only if their workloads have the same state, so the first group stands
// for all. The note is "" if the clusters have reported nothing.
func (r Rollout) workloadsNote(groups ...RolloutGroup) string {
	first := groups[0].Running
	switch {
	case first == nil:
		return ""
	case len(groups) > 1:
		return r.workloadsLabel() + ": " + first.stateText()
	}
	return r.workloadsLabel() + ": " + first.Summary
}

// groupChange describes how a group has changed between two successive documents of the same rollout. It
// returns "" unless the group has a new phase, a new reason or a new health. New counts of ready workloads are
// not a change.
func (r Rollout) groupChange(old, current RolloutGroup) string {
	hasNewReason := current.ownReason() != "" && current.ownReason() != old.ownReason()
	hasNewHealth := current.Running != nil && current.Running.stateText() != old.Running.stateText()
	if old.Phase == current.Phase && !hasNewReason && !hasNewHealth {
		return ""
	}

	phaseAndReason := nonEmptyJoin(current.Phase, ": ", current.ownReason())
	return nonEmptyJoin(phaseAndReason, "; ", r.workloadsNote(current))
}

// soakChange reports that the soak time of a wave has stopped or continued between two documents. It returns
// "" if neither happened.
func soakChange(old, current RolloutWave) string {
	switch {
	case current.SoakStopped && !old.SoakStopped:
		return soakStoppedText
	case old.SoakStopped && !current.SoakStopped && current.Phase == catalog.WaveSoaking:
		return "the soak continues"
	}
	return ""
}

// workloadsReport returns the section of the audit report that lists the groups whose clusters have reported.
// The result is a slice so that the caller can append it: it has one section, or none if no group has reported.
func (r Rollout) workloadsReport() []reportTable {
	label := r.workloadsLabel()
	section := reportTable{
		Title: strings.ToUpper(label[:1]) + label[1:],
		Head:  []string{"Wave", "Group", "Awaited", "Health", "Ready", "Cluster", "Reason"},
	}

	for _, w := range r.Waves {
		awaited := "no"
		if w.AwaitHealthy {
			awaited = "yes"
		}
		for _, g := range w.Groups {
			if x := g.Running; x != nil {
				row := []string{w.Name, g.Group, awaited, x.State, x.readyText(), x.Cluster, x.Reason}
				section.Rows = append(section.Rows, row)
			}
		}
	}

	if len(section.Rows) == 0 {
		return nil
	}
	return []reportTable{section}
}
