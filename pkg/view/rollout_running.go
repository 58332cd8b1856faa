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

// failsIn reports whether a wave awaits health, and the release fails in one of its groups. That can begin after the wave.
func (w RolloutWave) failsIn(g RolloutGroup) bool {
	return w.AwaitHealthy && g.Running.state() == running.Failing
}

// ownReason returns the reason of a group without the words about its workloads.
func (g RolloutGroup) ownReason() string {
	if g.Running == nil {
		return g.Reason
	}
	return strings.TrimSuffix(strings.TrimSuffix(g.Reason, g.Running.Summary), ": ")
}

// common returns the words that the workloads of several groups can share.
func (w *workloads) common() string {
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
		return r.workloadsLabel() + ": " + first.common()
	}
	return r.workloadsLabel() + ": " + first.Summary
}

// groupChange describes a group that has changed. It is empty if only the counts of its workloads have.
func (r Rollout) groupChange(was, g RolloutGroup) string {
	hasNewReason := g.ownReason() != "" && g.ownReason() != was.ownReason()
	hasNewHealth := g.Running != nil && g.Running.common() != was.Running.common()
	if was.Phase == g.Phase && !hasNewReason && !hasNewHealth {
		return ""
	}
	return nonEmptyJoin(nonEmptyJoin(g.Phase, ": ", g.ownReason()), "; ", r.workloadsNote(g))
}

// soakChange says that the clock of a soak has stopped or started again. It is empty if neither happened.
func soakChange(was, w RolloutWave) string {
	switch {
	case w.SoakStopped && !was.SoakStopped:
		return soakStoppedText
	case was.SoakStopped && !w.SoakStopped && w.Phase == catalog.WaveSoaking:
		return "the soak continues"
	}
	return ""
}

// workloadsReport returns a section for the groups whose clusters have reported, if there are any.
func (r Rollout) workloadsReport() []reportTable {
	label := r.workloadsLabel()
	t := reportTable{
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
				t.Rows = append(t.Rows, []string{w.Name, g.Group, awaited, x.State, x.readyText(), x.Cluster, x.Reason})
			}
		}
	}
	if len(t.Rows) == 0 {
		return nil
	}
	return []reportTable{t}
}
