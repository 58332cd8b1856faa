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

// rolloutLog is the progress of --wait without a terminal. It has each phase of the rollout and its waves once, and the
// first groups that failed or whose workloads need attention. It only counts the other groups.
type rolloutLog struct {
	pacer           screen.Pacer
	printed         textSet
	failedGroups    []string
	unhealthyGroups []string
	last            *view.Rollout // with only the groups that are named
}

// changes returns the lines for a new state. It writes the number of completed groups to progress from time to time.
func (l *rolloutLog) changes(doc view.Rollout, progress io.Writer) (lines []string) {
	groupsByPhase := map[string]int{}
	total := 0
	wasUndone := l.last != nil && l.last.Undone != nil // the end of a rollback says what still runs
	doc.Waves = slices.Clone(doc.Waves)
	for i, w := range doc.Waves {
		doc.Waves[i].Groups, total = nil, total+len(w.Groups)
		for _, g := range w.Groups {
			if !slices.Contains(doc.Awaited, g.Group) { // it may have succeeded before it fell silent
				groupsByPhase[g.Phase]++
			}
			if l.admitFailedGroup(g) || !wasUndone && l.admitUnhealthyGroup(w, g) {
				doc.Waves[i].Groups = append(doc.Waves[i].Groups, g)
			}
		}
	}
	donePhase := catalog.GroupSucceeded
	if doc.Phase == catalog.RolloutRollingBack {
		donePhase = catalog.GroupRolledBack
	}
	if doc.Over() {
		l.pacer.Stop()
	} else if groupsByPhase[donePhase] > 0 {
		text := screen.Clean(fmt.Sprintf("rollout %s: %d of %s %s", doc.ID, groupsByPhase[donePhase], view.Plural(total, "group"), donePhase))
		l.pacer.Set(text, func() { fmt.Fprintln(progress, text) })
	}
	if l.last == nil && doc.Undone != nil {
		l.last = &view.Rollout{Waves: doc.Waves} // how far the waves came is no news in a rollback
	} else if l.last != nil {
		if len(doc.Awaited) == 0 { // a new reason alone gets a line only if a person may have to act
			l.last.Reason = doc.Reason
		}
		if l.last.Phase == catalog.RolloutPaused && doc.Phase != l.last.Phase {
			l.printed.texts.Clear() // a person has acted, so the same phase is news again
		}
		isStopped := func(w view.RolloutWave) bool { return w.SoakStopped }
		if slices.ContainsFunc(doc.Waves, isStopped) && !slices.ContainsFunc(l.last.Waves, isStopped) {
			l.printed.texts.Clear() // or the last line could say that the soak continues
		}
	}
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

// admitFailedGroup reports whether the log should name a group as failed now. That is the case once for each
// of the first maxFailuresLogged groups that fail. It adds such a group to failedGroups.
func (l *rolloutLog) admitFailedGroup(g view.RolloutGroup) bool {
	if g.Phase != catalog.GroupFailed || len(l.failedGroups) >= maxFailuresLogged || slices.Contains(l.failedGroups, g.Group) {
		return false
	}
	l.failedGroups = append(l.failedGroups, g.Group)
	return true
}

// admitUnhealthyGroup reports whether the log follows the workloads of a group. It follows the first
// maxFailuresLogged groups whose workloads fail or delay a wave, and adds them to unhealthyGroups.
func (l *rolloutLog) admitUnhealthyGroup(w view.RolloutWave, g view.RolloutGroup) bool {
	if g.Running == nil {
		return false
	}
	needsAttention := g.Running.State == running.Failing || w.AwaitHealthy && !running.IsDone(g.Running.State)
	if needsAttention && len(l.unhealthyGroups) < maxFailuresLogged && !slices.Contains(l.unhealthyGroups, g.Group) {
		l.unhealthyGroups = append(l.unhealthyGroups, g.Group)
	}
	return slices.Contains(l.unhealthyGroups, g.Group)
}
