package view

import (
	"fmt"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// This file prints what has changed in a rollout while a command watches it.

// Changes returns a line for each change since the earlier document old. If old is nil, it returns the changes
// since the start of the rollout.
func (r Rollout) Changes(old *Rollout) (lines []string) {
	var changes []string
	oldWaves, oldGroups := wavesAndGroupsByName(old)
	for _, wave := range r.Waves {
		changes = append(changes, r.waveChanges(wave, oldWaves, oldGroups)...)
	}

	if r.hasNewPhaseOrReason(old) {
		state := r.Phase
		if wave := r.waveText(); wave != "" && !r.Over() {
			state += ", wave " + wave
		}
		changes = append(changes, fmt.Sprintf("rollout %s: %s", r.ID, nonEmptyJoin(state, ": ", r.Reason)))
	}

	timePrefix := ""
	if r.AsOf != nil {
		timePrefix = timeText(r.AsOf) + "  "
	}
	for _, change := range changes {
		lines = append(lines, timePrefix+Clean(change))
	}
	return lines
}

// wavesAndGroupsByName indexes the waves and the groups of a rollout. Both maps are empty if r is nil.
func wavesAndGroupsByName(r *Rollout) (waves map[string]RolloutWave, groups map[string]RolloutGroup) {
	if r == nil {
		return nil, nil
	}

	waves = map[string]RolloutWave{}
	groups = map[string]RolloutGroup{}
	for _, wave := range r.Waves {
		waves[wave.Name] = wave
		for _, g := range wave.Groups {
			groups[g.Group] = g
		}
	}
	return waves, groups
}

// waveChanges describes the changes of a wave: of its phase, of its groups, and of its soak time. A wave or a
// group that appears for the first time has not changed while it is still pending.
func (r Rollout) waveChanges(
	wave RolloutWave, oldWaves map[string]RolloutWave, oldGroups map[string]RolloutGroup,
) (changes []string) {
	oldWave, isKnownWave := oldWaves[wave.Name]
	isNewAndPending := !isKnownWave && wave.Phase == catalog.WavePending
	if oldWave.Phase != wave.Phase && !isNewAndPending {
		changes = append(changes, fmt.Sprintf("wave %s: %s", wave.Name, nonEmptyJoin(wave.Phase, ": ", wave.Reason)))
	}

	for _, g := range wave.Groups {
		oldGroup, isKnownGroup := oldGroups[g.Group]
		if !isKnownGroup && g.Phase == catalog.GroupPending {
			continue
		}
		if change := r.groupChange(oldGroup, g); change != "" {
			changes = append(changes, fmt.Sprintf("%s: %s", g.Group, change))
		}
	}

	// A pause is reported in the line for the rollout, so the soak time gets no line of its own then.
	if change := soakChange(oldWave, wave); change != "" && r.Phase != catalog.RolloutPaused {
		changes = append(changes, fmt.Sprintf("wave %s: %s", wave.Name, change))
	}
	return changes
}

// hasNewPhaseOrReason reports whether the rollout itself has changed since old, which may be nil. A reason that
// has only disappeared is no change.
func (r Rollout) hasNewPhaseOrReason(old *Rollout) bool {
	if old == nil || old.Phase != r.Phase {
		return true
	}
	return r.Reason != "" && r.Reason != old.Reason
}
