package web

import (
	"github.com/fanout-io/fanout/pkg/view"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// listedRollout is the part for one rollout in the feed "rollouts". It counts the groups instead of listing
// them, so that it stays small in a large tree.
type listedRollout struct {
	view.RolloutSummary
	Progress []waveProgress `json:"progress"`
}

// waveProgress is the progress of one wave of a rollout.
type waveProgress struct {
	Name string `json:"name"`
	// Phases maps each phase to the number of the wave's groups that are in it.
	Phases map[string]int `json:"phases"`
}

// progressOf counts the groups of each wave by their phases.
func progressOf(r *catalogv1.Rollout) []waveProgress {
	waves := make([]waveProgress, len(r.GetWaves()))
	for i, w := range r.GetWaves() {
		waves[i] = waveProgress{Name: w.GetName(), Phases: map[string]int{}}
	}

	for _, g := range r.GetGroups() {
		if i := int(g.GetWave()); i < len(waves) {
			waves[i].Phases[g.GetPhase()]++
		}
	}
	return waves
}
