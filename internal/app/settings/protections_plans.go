package settings

import (
	"fmt"
	"slices"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/domain/budget"
	"github.com/fanout-io/fanout/pkg/plan"
)

// noWave is the index of a wave that does not exist, as slices.IndexFunc returns it.
const noWave = -1

// comparePlans reports the protections that the plans for rollouts lose. It also examines unchanged plans,
// since a change of labels can move groups between their waves.
func (l *lossReport) comparePlans(before, after Settings) {
	for _, old := range before.Plans {
		next, found := after.findPlan(old.Name)
		if !found {
			l.add("plan %s no longer exists; a promotion that names it fails, and one without a plan has no waves", old.Name)
			continue
		}

		oldPlan, oldErr := plan.Parse(old.Name, old.Text, time.LoadLocation)
		newPlan, newErr := plan.Parse(next.Name, next.Text, time.LoadLocation)
		if oldErr == nil && newErr == nil { // no rollout starts with a plan that has errors
			l.comparePlan(oldPlan, newPlan)
		}
	}
}

// comparePlan reports the protections that are lost between two versions of a plan. It pairs each old wave
// with its successor, which is the same wave in the new plan, and compares the two. It then reports the groups
// that get a release earlier, and the waves that have lost all their groups.
func (l *lossReport) comparePlan(before, after *plan.Plan) {
	sameZone := before.Timezone == after.Timezone
	successors := successorsOf(before, after)
	for i, oldWave := range before.Waves {
		if successors[i] == noWave {
			l.add("plan %s no longer has the wave %s", before.Name, oldWave.Name)
			continue
		}
		newWave := after.Waves[successors[i]]
		for _, loss := range waveLosses(oldWave, newWave, sameZone) {
			l.add("plan %s: wave %s no longer %s", before.Name, oldWave.Name, loss)
		}

		isLastWave := i == len(before.Waves)-1
		if waitsForOneGroup(oldWave, isLastWave) && skipsOfflineExplicitly(newWave) {
			l.add("plan %s: wave %s no longer waits if all its groups are offline or frozen", before.Name, oldWave.Name)
		}
	}

	l.reportOvertakenWaves(before, after, successors)
	l.reportEmptiedWaves(before, after, successors)
}

// waitsForOneGroup reports whether a wave skips offline groups, but still waits for at least one group. That is the
// default for a wave that awaits health, or that another wave follows.
func waitsForOneGroup(w plan.Wave, isLastWave bool) bool {
	return w.SkipsOfflineByDefault() && (w.AwaitHealthy || !isLastWave)
}

// skipsOfflineExplicitly reports whether the plan sets "onOffline: skip" for a wave. Unlike the default, that lets
// the wave skip all of its groups.
func skipsOfflineExplicitly(w plan.Wave) bool {
	return w.OnOffline == "skip" && !w.SkipsOfflineByDefault()
}

// reportOvertakenWaves reports each group that gets a release earlier, with the first wave that it no longer waits
// for. For example, a group that moves from the third wave to the second has overtaken the second wave.
func (l *lossReport) reportOvertakenWaves(before, after *plan.Plan, successors []int) {
	for _, g := range l.groups {
		oldIndex := waveOf(before, g.path, g.before)
		newIndex := waveOf(after, g.path, g.after)
		if oldIndex == noWave || newIndex == noWave {
			continue
		}

		// The group used to wait for all waves before oldIndex. Now it only waits for those before newIndex.
		for i, awaited := range before.Waves[:oldIndex] {
			if successors[i] != noWave && successors[i] >= newIndex {
				l.addForGroup(g, "a release with plan %s no longer waits for the wave %s", before.Name, awaited.Name)
				break
			}
		}
	}
}

// reportEmptiedWaves reports the waves that still exist, but have lost all their groups.
func (l *lossReport) reportEmptiedWaves(before, after *plan.Plan, successors []int) {
	hadGroups := map[int]bool{} // by the index of a wave in the old plan
	hasGroups := map[int]bool{} // by the index of a wave in the new plan
	for _, g := range l.groups {
		hadGroups[waveOf(before, g.path, g.before)] = true
		hasGroups[waveOf(after, g.path, g.after)] = true
	}

	for i, successor := range successors {
		if successor != noWave && hadGroups[i] && !hasGroups[successor] {
			l.add("plan %s: wave %s no longer has a group", before.Name, before.Waves[i].Name)
		}
	}
}

// successorsOf returns, for each wave of oldPlan, the index of the same wave in newPlan, or noWave if the wave is
// gone. Waves are matched by name, unless they seem to be renamed.
func successorsOf(oldPlan, newPlan *plan.Plan) []int {
	successors := make([]int, len(oldPlan.Waves))
	for i, w := range oldPlan.Waves {
		successors[i] = waveNamed(newPlan, w.Name)
		if successors[i] == noWave && seemsRenamed(oldPlan, newPlan, i) {
			successors[i] = i
		}
	}
	return successors
}

// seemsRenamed reports whether the wave at index i in newPlan is probably the old wave at that index, under a name
// that oldPlan lacks.
func seemsRenamed(oldPlan, newPlan *plan.Plan, i int) bool {
	if len(newPlan.Waves) < len(oldPlan.Waves) {
		return false // a wave was removed, so the indexes may have shifted
	}
	return waveNamed(oldPlan, newPlan.Waves[i].Name) == noWave
}

// waveNamed returns the index of the wave with the given name, or noWave.
func waveNamed(p *plan.Plan, name string) int {
	return slices.IndexFunc(p.Waves, func(w plan.Wave) bool { return w.Name == name })
}

// waveOf returns the index of the first wave that selects the group with the given path and values, or noWave if
// no wave does.
func waveOf(p *plan.Plan, path string, values *catalogv1.GroupValues) int {
	return slices.IndexFunc(p.Waves, func(w plan.Wave) bool {
		// A wave selects groups in the same way as a budget.
		selector := &catalogv1.Budget{Groups: w.Groups, MatchLabels: w.MatchLabels}
		return budget.Selects(selector, path, values.GetLabels())
	})
}

// waveLosses describes the protections that a wave loses in its next version. Each result continues a sentence
// that begins with "wave X no longer". sameZone reports whether both versions of the plan have the same time
// zone.
func waveLosses(oldWave, newWave plan.Wave, sameZone bool) []string {
	lost := gateLosses(oldWave.Before, newWave.Before, "before it starts")
	lost = append(lost, gateLosses(oldWave.During, newWave.During, "while it runs")...)
	lost = append(lost, gateLosses(oldWave.After, newWave.After, "at its end")...)

	// A window lists the times at which the wave may start. One that only loses entries is stricter, and is not
	// reported.
	if oldWave.Window != nil {
		addedTimes := missingFrom(newWave.Window.GetAllow(), oldWave.Window.GetAllow())
		if newWave.Window == nil {
			lost = append(lost, "waits for a window; it can start at any time")
		} else if !sameZone || len(addedTimes) > 0 {
			lost = append(lost, "has the same window")
		}
	}

	if newWave.Soak < oldWave.Soak {
		lost = append(lost, fmt.Sprintf("soaks for %s, but for %s", durationText(oldWave.Soak), durationText(newWave.Soak)))
	}
	if mayExceed(newWave.MaxFailures, oldWave.MaxFailures) {
		lost = append(lost, fmt.Sprintf("limits the failed groups to %s, but to %s", oldWave.MaxFailures, newWave.MaxFailures))
	}
	if mayExceed(newWave.MaxConcurrent, oldWave.MaxConcurrent) {
		lost = append(lost, fmt.Sprintf("limits the groups at a time to %s, but to %s", oldWave.MaxConcurrent, newWave.MaxConcurrent))
	}

	if oldWave.AwaitHealthy && !newWave.AwaitHealthy {
		lost = append(lost, "waits until the release is healthy")
	}
	if oldWave.OnFailure == "rollback" && newWave.OnFailure != "rollback" {
		lost = append(lost, "rolls back when it fails")
	}
	if oldWave.OnOffline != "skip" && newWave.OnOffline == "skip" {
		lost = append(lost, "stops for a group that is offline or frozen")
	}
	return lost
}

// mayExceed reports whether newLimit can allow more groups than oldLimit. Each is a number of groups, or a
// percentage of a wave's groups.
func mayExceed(newLimit, oldLimit plan.Quantity) bool {
	if newLimit.Percent == oldLimit.Percent {
		return newLimit.N > oldLimit.N
	}

	// One limit is a number and the other a percentage, so the answer depends on the size of the wave. Assume
	// the worst, unless newLimit is 0 or oldLimit already allowed all groups.
	allGroups := plan.Quantity{N: 100, Percent: true}
	return newLimit.N > 0 && oldLimit != allGroups
}

// gateLosses describes the approvals and checks that oldGates have and newGates lack. when is the end of each
// result, such as "at its end". A check is named by its number, since its URL may contain a secret.
func gateLosses(oldGates, newGates []*catalogv1.Gate, when string) (lost []string) {
	oldApprovals := countApprovals(oldGates)
	newApprovals := countApprovals(newGates)
	switch {
	case oldApprovals > 0 && newApprovals == 0:
		lost = append(lost, "needs an approval "+when)
	case newApprovals < oldApprovals:
		lost = append(lost, fmt.Sprintf("needs %d approvals %s", oldApprovals, when))
	}

	for i, gate := range oldGates {
		replaces := func(other *catalogv1.Gate) bool { return isAsStrict(other.GetCheck(), gate.GetCheck()) }
		if gate.GetCheck() != nil && !slices.ContainsFunc(newGates, replaces) {
			lost = append(lost, fmt.Sprintf("makes the check that was gate %d %s", i+1, when))
		}
	}
	return lost
}

// countApprovals returns how many of the gates are approvals.
func countApprovals(gates []*catalogv1.Gate) (n int) {
	for _, g := range gates {
		if g.GetApproval() != nil {
			n++
		}
	}
	return n
}

// isAsStrict reports whether newCheck is certain to stop every rollout that oldCheck stops. For that, newCheck
// must ask the same question with the same conditions, need at least as many answers, and tolerate no more
// failures.
func isAsStrict(newCheck, oldCheck *catalogv1.Check) bool {
	sameQuestion := newCheck.GetUrl() == oldCheck.GetUrl() && newCheck.GetQuery() == oldCheck.GetQuery()
	sameConditions := newCheck.GetSuccessCondition() == oldCheck.GetSuccessCondition() &&
		newCheck.GetFailureCondition() == oldCheck.GetFailureCondition()
	needsAsManyAnswers := max(newCheck.GetCount(), 1) >= oldCheck.GetCount() // an unset count means 1
	toleratesNoMoreFailures := newCheck.GetFailureLimit() <= oldCheck.GetFailureLimit()
	return sameQuestion && sameConditions && needsAsManyAnswers && toleratesNoMoreFailures
}
