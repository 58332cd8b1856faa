package main

import (
	"fmt"
	"io"
	"slices"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/view"
)

// maxFailuresLogged is the maximum number of failed groups that the log of a rollout names. The same limit
// applies to groups with unhealthy workloads.
const maxFailuresLogged = 5

// rolloutLog selects the lines of progress that --wait prints when there is no terminal, as in a CI job. It keeps the
// log short: it reports each phase of the rollout and of its waves once, and names only the first few groups that have
// failed or whose workloads need attention. The other groups are only counted.
type rolloutLog struct {
	// pacer limits how often the number of completed groups is printed.
	pacer screen.Pacer
	// printed has the lines that were returned already, without their timestamps.
	printed textSet

	// failedGroups and unhealthyGroups are the groups that the log names.
	failedGroups    []string
	unhealthyGroups []string

	// last is the previous state of the rollout, reduced to the groups that the log names.
	last *view.Rollout
}

// changes returns the lines to print for a new state of the rollout. From time to time, it also writes the number
// of completed groups to progress.
func (l *rolloutLog) changes(doc view.Rollout, progress io.Writer) []string {
	l.reportCompletedGroups(doc, progress)

	// doc is a copy, so the caller keeps all groups.
	doc.Waves = l.keepNamedGroups(doc.Waves)
	l.hideMinorChanges(doc)
	if l.needsRepetition(doc) {
		l.printed.texts.Clear()
	}

	// Changes begins each line with the time in AsOf, which would make a repeated line look new. So get the same
	// lines a second time, without the time, and use those as the keys of l.printed.
	withTime := doc.Changes(l.last)
	doc.AsOf = nil
	withoutTime := doc.Changes(l.last)
	l.last = &doc

	var lines []string
	for i, key := range withoutTime {
		if l.printed.add(key) {
			lines = append(lines, withTime[i])
		}
	}
	return lines
}

// reportCompletedGroups writes how many groups have completed the rollout or its rollback, as often as the pacer
// allows. It writes nothing more once the rollout has ended.
func (l *rolloutLog) reportCompletedGroups(doc view.Rollout, progress io.Writer) {
	if doc.Over() {
		l.pacer.Stop()
		return
	}

	donePhase := catalog.GroupSucceeded
	if doc.Phase == catalog.RolloutRollingBack {
		donePhase = catalog.GroupRolledBack
	}

	done, total := 0, 0
	for _, w := range doc.Waves {
		total += len(w.Groups)
		for _, g := range w.Groups {
			// Awaited has the groups that hold up the wave and can't get the release now. Such a group does not
			// count as completed, even if it succeeded before it stopped answering.
			if g.Phase == donePhase && !slices.Contains(doc.Awaited, g.Group) {
				done++
			}
		}
	}

	if done > 0 {
		text := screen.Clean(fmt.Sprintf("rollout %s: %d of %s %s", doc.ID, done, view.Plural(total, "group"), donePhase))
		l.pacer.Set(text, func() { fmt.Fprintln(progress, text) })
	}
}

// keepNamedGroups returns a copy of waves with only the groups that the log names. The other groups then cause
// no lines when two states are compared.
func (l *rolloutLog) keepNamedGroups(waves []view.RolloutWave) []view.RolloutWave {
	// During a rollback the log leaves out the workloads, because the output at its end names those that still
	// run. Undone is set once somebody has rolled the rollout back.
	wasRolledBack := l.last != nil && l.last.Undone != nil

	reduced := slices.Clone(waves)
	for i, w := range waves {
		var named []view.RolloutGroup
		for _, g := range w.Groups {
			if l.admitFailedGroup(g) {
				named = append(named, g)
			} else if !wasRolledBack && l.admitUnhealthyGroup(w, g) {
				named = append(named, g)
			}
		}
		reduced[i].Groups = named
	}
	return reduced
}

// hideMinorChanges copies the parts of doc whose change is not worth a line to the previous state, so that the
// comparison finds no change there.
func (l *rolloutLog) hideMinorChanges(doc view.Rollout) {
	if l.last == nil {
		beginsWithRollback := doc.Undone != nil
		if beginsWithRollback {
			// The progress that the waves made before the rollback gets no lines.
			l.last = &view.Rollout{Waves: doc.Waves}
		}
		return
	}

	// Reason is the text that explains the phase. Its change matters only while the wave waits for particular
	// groups, because a person may then have to act.
	if len(doc.Awaited) == 0 {
		l.last.Reason = doc.Reason
	}
}

// needsRepetition reports whether lines that were printed before may be printed again from the state doc on.
func (l *rolloutLog) needsRepetition(doc view.Rollout) bool {
	if l.last == nil {
		return false
	}

	// When a pause ends, the phase from before the pause must be reported again.
	if l.last.Phase == catalog.RolloutPaused && doc.Phase != catalog.RolloutPaused {
		return true
	}

	// A wave soaks (waits to see problems) before the next one starts. When that time stops advancing, the last
	// line of the log must not claim that it continues.
	isStopped := func(w view.RolloutWave) bool { return w.SoakStopped }
	return slices.ContainsFunc(doc.Waves, isStopped) && !slices.ContainsFunc(l.last.Waves, isStopped)
}

// admitFailedGroup adds a failed group to failedGroups, unless that list is full or has the group already. It
// reports whether it has added the group, so that the log names each failure once.
func (l *rolloutLog) admitFailedGroup(g view.RolloutGroup) (added bool) {
	if g.Phase != catalog.GroupFailed {
		return false
	}

	isFull := len(l.failedGroups) >= maxFailuresLogged
	wasNamed := slices.Contains(l.failedGroups, g.Group)
	if isFull || wasNamed {
		return false
	}
	l.failedGroups = append(l.failedGroups, g.Group)
	return true
}

// admitUnhealthyGroup adds a group to unhealthyGroups if its workloads fail or delay a wave, and the list is not
// full. It reports whether the group is in the list. Unlike a failed group, such a group is named in all later
// states, too, so that the log shows how its workloads change.
func (l *rolloutLog) admitUnhealthyGroup(w view.RolloutWave, g view.RolloutGroup) (isListed bool) {
	if g.Running == nil {
		return false // No cluster of the group reports its workloads.
	}
	if slices.Contains(l.unhealthyGroups, g.Group) {
		return true
	}

	delaysWave := w.AwaitHealthy && !running.IsDone(g.Running.State)
	needsAttention := g.Running.State == running.Failing || delaysWave
	isFull := len(l.unhealthyGroups) >= maxFailuresLogged
	if isFull || !needsAttention {
		return false
	}
	l.unhealthyGroups = append(l.unhealthyGroups, g.Group)
	return true
}
