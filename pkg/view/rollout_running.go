package view

import (
	"strings"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/internal/text/reasons"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// The texts here say "workloads", because "running" is a phase of rollouts, waves and groups.

const (
	awaitsHealthText = "waits until the release is healthy"
	soakStoppedText  = "the soak is stopped"
)

// releaseFailsIn reports whether a wave awaits health, and the release fails in one of its groups. That can begin after the wave.
func (w RolloutWave) releaseFailsIn(g RolloutGroup) bool {
	return w.AwaitHealthy && g.Running.state() == running.Failing
}

// ownReason returns the reason of a group without the words about its workloads.
func (g RolloutGroup) ownReason() string {
	if g.Running == nil {
		return g.Reason
	}
	return strings.TrimSuffix(strings.TrimSuffix(g.Reason, g.Running.Summary), ": ")
}

// sharedText returns the words that the workloads of several groups can share.
func (w *workloads) sharedText() string {
	if w == nil {
		return ""
	}
	return reasons.Running(&catalogv1.Running{State: w.State, Reason: w.Reason}).GetText()
}

// workloadsLabel says what the reports in a rollout are about.
func (r Rollout) workloadsLabel() string {
	switch {
	case r.Undone != nil:
		return "workloads that still have the release"
	case r.Over():
		return "workloads when the rollout ended"
	}
	return "workloads"
}

// workloadsNote says how the release runs in groups that share a line. It is empty if they have reported nothing.
func (r Rollout) workloadsNote(groups ...RolloutGroup) string {
	first := groups[0].Running
	switch {
	case first == nil:
		return ""
	case len(groups) > 1:
		return r.workloadsLabel() + ": " + first.sharedText()
	}
	return r.workloadsLabel() + ": " + first.Summary
}

// groupChange describes a group that has changed. It is empty if only the counts of its workloads have.
func (r Rollout) groupChange(old, current RolloutGroup) string {
	hasNewReason := current.ownReason() != "" && current.ownReason() != old.ownReason()
	hasNewHealth := current.Running != nil && current.Running.sharedText() != old.Running.sharedText()
	if old.Phase == current.Phase && !hasNewReason && !hasNewHealth {
		return ""
	}
	return nonEmptyJoin(nonEmptyJoin(current.Phase, ": ", current.ownReason()), "; ", r.workloadsNote(current))
}

// soakChange says that the clock of a soak has stopped or started again. It is empty if neither happened.
func soakChange(old, current RolloutWave) string {
	switch {
	case current.SoakStopped && !old.SoakStopped:
		return soakStoppedText
	case old.SoakStopped && !current.SoakStopped && current.Phase == catalog.WaveSoaking:
		return "the soak continues"
	}
	return ""
}

// workloadsReport returns a section for the groups whose clusters have reported, if there are any.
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
				section.Rows = append(section.Rows, []string{w.Name, g.Group, awaited, x.State, x.readyText(), x.Cluster, x.Reason})
			}
		}
	}
	if len(section.Rows) == 0 {
		return nil
	}
	return []reportTable{section}
}
