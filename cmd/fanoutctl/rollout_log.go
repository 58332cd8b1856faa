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

// changes returns the lines to print for a new state of the rollout. From time to time, it also writes the number of
// completed groups to progress.
//
// It works in three steps:
//
//  1. Copy the state, with only the groups that the log names.
//  2. Compare that copy with the previous one, which gives a line for each change.
//  3. Drop the lines that were printed before.
func (l *rolloutLog) changes(doc view.Rollout, progress io.Writer) (lines []string) {
	// During a rollback the log leaves out the workloads, because the output at its end names those that still
	// run. Undone is set once somebody has rolled the rollout back.
	wasRolledBack := l.last != nil && l.last.Undone != nil

	// Count all groups, and keep only those that the log names.
	groupsByPhase := map[string]int{}
	total := 0
	doc.Waves = slices.Clone(doc.Waves)
	for i, w := range doc.Waves {
		doc.Waves[i].Groups = nil
		total += len(w.Groups)
		for _, g := range w.Groups {
			// Awaited has the groups that hold up the wave and can't get the release now. Such a group does not
			// count as completed, even if it succeeded before it stopped answering.
			if !slices.Contains(doc.Awaited, g.Group) {
				groupsByPhase[g.Phase]++
			}

			isNamed := l.admitFailedGroup(g)
			if !isNamed && !wasRolledBack {
				isNamed = l.admitUnhealthyGroup(w, g)
			}
			if isNamed {
				doc.Waves[i].Groups = append(doc.Waves[i].Groups, g)
			}
		}
	}

	// Until the rollout ends, report how many groups have completed the rollout or the rollback.
	donePhase := catalog.GroupSucceeded
	if doc.Phase == catalog.RolloutRollingBack {
		donePhase = catalog.GroupRolledBack
	}
	if doc.Over() {
		l.pacer.Stop()
	} else if done := groupsByPhase[donePhase]; done > 0 {
		text := screen.Clean(fmt.Sprintf("rollout %s: %d of %s %s", doc.ID, done, view.Plural(total, "group"), donePhase))
		l.pacer.Set(text, func() { fmt.Fprintln(progress, text) })
	}

	l.prepareComparison(doc)

	// Compute the changes twice, so that a repeated line is recognized despite its new timestamp. withTime has
	// the lines to print. With AsOf cleared, Changes returns the same lines in the same order but without
	// timestamps, and those are the keys of l.printed.
	withTime := doc.Changes(l.last)
	doc.AsOf = nil
	for i, text := range doc.Changes(l.last) {
		if l.printed.add(text) {
			lines = append(lines, withTime[i])
		}
	}

	l.last = &doc
	return lines
}

// prepareComparison adjusts the previous state and the set of printed lines before they are compared with doc. This
// hides changes that are not worth a line, and allows lines that are worth repeating.
func (l *rolloutLog) prepareComparison(doc view.Rollout) {
	if l.last == nil {
		if doc.Undone != nil {
			// The log begins with a rollback. Start from the current waves, so that their earlier progress
			// gets no lines.
			l.last = &view.Rollout{Waves: doc.Waves}
		}
		return
	}

	// Hide a change of only Reason, the text that explains the phase, by copying it to the previous state. The
	// change does get a line if the wave waits for particular groups, because a person may then have to act.
	if len(doc.Awaited) == 0 {
		l.last.Reason = doc.Reason
	}

	// When a pause ends, forget the printed lines, so that the phase before the pause is reported again.
	if l.last.Phase == catalog.RolloutPaused && doc.Phase != l.last.Phase {
		l.printed.texts.Clear()
	}

	// Also forget the printed lines when the soak time of a wave stops advancing. Otherwise the last line of
	// the log could claim that the soak continues.
	isStopped := func(w view.RolloutWave) bool { return w.SoakStopped }
	if slices.ContainsFunc(doc.Waves, isStopped) && !slices.ContainsFunc(l.last.Waves, isStopped) {
		l.printed.texts.Clear()
	}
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
		return false
	}

	delaysWave := w.AwaitHealthy && !running.IsDone(g.Running.State)
	needsAttention := g.Running.State == running.Failing || delaysWave
	if needsAttention && len(l.unhealthyGroups) < maxFailuresLogged && !slices.Contains(l.unhealthyGroups, g.Group) {
		l.unhealthyGroups = append(l.unhealthyGroups, g.Group)
	}
	return slices.Contains(l.unhealthyGroups, g.Group)
}
