package main

import (
	"fmt"
	"io"
	"slices"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/view"
)

// maxFailuresLogged is how many failed groups the log of a rollout names.
const maxFailuresLogged = 5

// rolloutLog is the progress of --wait without a terminal. It has each phase of the rollout and its waves once, and the
// first groups that failed. It only counts the other groups.
type rolloutLog struct {
	pacer  screen.Pacer
	said   seen
	failed []string
	last   *view.Rollout // with only the groups that are named
}

// changes returns the lines for a new state. It writes the number of completed groups to progress from time to time.
func (l *rolloutLog) changes(doc view.Rollout, progress io.Writer) (lines []string) {
	phases, total := map[string]int{}, 0
	doc.Waves = slices.Clone(doc.Waves)
	for i, w := range doc.Waves {
		doc.Waves[i].Groups, total = nil, total+len(w.Groups)
		for _, g := range w.Groups {
			phases[g.Phase]++
			if g.Phase == catalog.GroupFailed && len(l.failed) < maxFailuresLogged && !slices.Contains(l.failed, g.Group) {
				l.failed, doc.Waves[i].Groups = append(l.failed, g.Group), append(doc.Waves[i].Groups, g)
			}
		}
	}
	done := catalog.GroupSucceeded
	if doc.Phase == catalog.RolloutRollingBack {
		done = catalog.GroupRolledBack
	}
	if doc.Over() {
		l.pacer.Stop()
	} else if phases[done] > 0 {
		text := screen.Clean(fmt.Sprintf("rollout %s: %d of %s %s", doc.ID, phases[done], view.Plural(total, "group"), done))
		l.pacer.Set(text, func() { fmt.Fprintln(progress, text) })
	}
	if l.last == nil && doc.Undone != nil {
		l.last = &view.Rollout{Waves: doc.Waves} // how far the waves came is no news in a rollback
	} else if l.last != nil {
		if len(doc.Awaited) == 0 { // a new reason alone gets a line only if a person may have to act
			l.last.Reason = doc.Reason
		}
		if l.last.Phase == catalog.RolloutPaused && doc.Phase != l.last.Phase {
			l.said.texts.Clear() // a person has acted, so the same phase is news again
		}
	}
	stamped := doc.Changes(l.last)
	doc.AsOf = nil
	for i, text := range doc.Changes(l.last) {
		if l.said.first(text) {
			lines = append(lines, stamped[i])
		}
	}
	l.last = &doc
	return lines
}
