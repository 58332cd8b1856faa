package web

import (
	"github.com/fanout-io/fanout/pkg/view"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// listedRollout is a part of the rollouts feed. It only counts the groups, so it stays small in a large tree.
type listedRollout struct {
	view.RolloutSummary
	Progress []waveProgress `json:"progress"`
}

// waveProgress has the number of a wave's groups in each phase.
type waveProgress struct {
	Name   string         `json:"name"`
	Phases map[string]int `json:"phases"`
}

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
