package rollout

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/domain/groupconfig"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/plan"
)

const (
	// maxRelabeled is the maximum number of groups that a warning names.
	maxRelabeled = 50
	// maxSkipCommands is the maximum number of groups for which a warning spells out the command to skip them.
	maxSkipCommands = 3
)

// Labels returns the labels by which plans select a group. They are derived from the group's own configuration
// and from the Group documents at headquarters, even if the group has not received those documents yet.
func Labels(snap *catalog.Snapshot, g *treev1.GroupHealth) map[string]string {
	// own has the values that the group's own configuration sets.
	own := g.GetOwn()
	if own == nil && len(g.GetSites()) > 0 {
		// The group runs a version that is too old to apply the documents, so use the labels that it reports.
		return g.GetLabels()
	}
	if own == nil {
		// The group has just joined, and has not reported yet.
		own = &catalogv1.GroupValues{Labels: g.GetLabels()}
	}
	return groupconfig.Resolve(own, snap.GroupConfigs(), g.GetGroup()).GetLabels()
}

// LabelWarnings returns warnings about the effect on the running rollouts if next replaces the current Group
// documents. A rollout keeps each of its groups in its wave, and adds the groups that its plan begins to
// select.
func LabelWarnings(snap *catalog.Snapshot, headquarters string, next *catalogv1.GroupConfigs) (warnings []string) {
	before := groupconfig.Labels(snap, headquarters, nil /* the current documents */)
	after := groupconfig.Labels(snap, headquarters, next)
	for _, r := range snap.Rollouts() {
		hasRollback := catalog.UndoneOf(r) != nil
		if !catalog.Ended(r) && !hasRollback {
			warnings = append(warnings, warningsForRollout(r, before, after)...)
		}
	}
	return warnings
}

// relabeledGroups lists the groups for which new labels select another wave of a rollout.
type relabeledGroups struct {
	waiting  []string // in the rollout, and still without the release
	released []string // in the rollout, and already given the release
	joining  []string // not in the rollout, but selected by the new labels
}

// findRelabeled returns the groups whose wave in a rollout would change. before and after contain the old and
// the new labels of all groups, by path.
func findRelabeled(r *catalogv1.Rollout, before, after map[string]map[string]string) (found relabeledGroups) {
	groups := map[string]*catalogv1.RolloutGroup{}
	for _, g := range r.GetGroups() {
		groups[g.GetGroup()] = g
	}

	// Use only the selectors of the waves, without the rule that the last wave takes all remaining groups.
	selectors := &catalogv1.Plan{Waves: r.GetPlan().GetWaves()}
	for _, path := range slices.Sorted(maps.Keys(after)) {
		oldWave := plan.WaveFor(selectors, plan.Group{Path: path, Labels: before[path]})
		newWave := plan.WaveFor(selectors, plan.Group{Path: path, Labels: after[path]})
		if oldWave == newWave {
			continue
		}

		g, isInRollout := groups[path]
		if !isInRollout {
			if isSelected := newWave >= 0; isSelected {
				found.joining = append(found.joining, path)
			}
			continue
		}

		switch {
		case newWave == int(g.GetWave()):
			// The group is already in the wave that the new labels select.
		case everReleased(g):
			found.released = append(found.released, path)
		case g.GetPhase() != catalog.GroupSkipped:
			found.waiting = append(found.waiting, path)
		}
	}
	return found
}

// warningsForRollout returns the warnings for one rollout. before and after are as in findRelabeled.
func warningsForRollout(r *catalogv1.Rollout, before, after map[string]map[string]string) (warnings []string) {
	warn := func(paths []string, effect string) {
		if len(paths) > 0 {
			warnings = append(warnings, fmt.Sprintf("the labels of %s change during rollout %s of %s, which %s",
				phrase.List(paths, maxRelabeled), r.GetId(), titleOf(r), effect))
		}
	}

	groups := findRelabeled(r, before, after)
	warn(groups.waiting, "still follows the old labels; to keep the release away, "+skipCommands(r, groups.waiting))
	warn(groups.released, "has already sent the release there")
	warn(groups.joining,
		"now sends the release there, too; to keep it away before that wave opens, "+skipCommands(r, groups.joining))
	return warnings
}

// skipCommands returns instructions for skipping the given groups in a rollout.
func skipCommands(r *catalogv1.Rollout, groups []string) string {
	command := "fanoutctl rollout skip " + r.GetId() + " "
	if len(groups) > maxSkipCommands {
		return "run for each group: " + command + "GROUP"
	}
	return "run: " + command + strings.Join(groups, " && "+command)
}
