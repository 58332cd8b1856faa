package problem

import (
	"slices"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/internal/text/sentence"
)

// maxNamedGroups limits the number of groups that a summary or a fix names.
const maxNamedGroups = 3

// addStillRunning adds a problem if clusters still run a release that was rolled back. It also counts the
// groups that may still run it: they ran it before the rollback, and have no current report. p has the fields
// that all problems of the rollout share.
func (l *list) addStillRunning(r Rollout, p Problem) {
	stillRunning := l.filterInTree(r.StillRunning)
	mayStillRun := l.filterInTree(r.MayStillRun)
	if len(stillRunning) == 0 && len(mayStillRun) == 0 {
		return
	}

	p.Cause = cause.RollbackStillRuns
	p.Affected = slices.Concat(stillRunning, mayStillRun)
	if len(stillRunning) > 0 {
		p.Summary = sentence.New("rollback-still-runs", "still runs %s, which was rolled back", r.Title)
		p.Fix = sentence.New("fix-rollback-still-runs", "let the clusters deploy the previous release, or stop those workloads")
	} else {
		p.Summary = sentence.New("rollback-may-run", "may still run %s, which was rolled back", r.Title)
	}

	// Name the workloads that refer to a tag which the rollback has removed.
	if len(r.WithoutTag) > 0 {
		workloads := sentence.List(r.WithoutTag, running.MaxWithoutTag)
		p.Summary = sentence.Join(p.Summary, sentence.New("rollback-removed-tag",
			"the rollback has removed the tag that these name, so their new pods can't pull it: %s", workloads))
	}

	if len(mayStillRun) > 0 {
		names := sentence.List(mayStillRun, maxNamedGroups)
		p.Summary = sentence.Detailed(p.Summary, sentence.New("rollback-no-report", "no current report from %s", names))
		p.Fix = sentence.Join(p.Fix, fixCheckReporters(mayStillRun))
	}

	l.add(p)
}

// addUnknownHealth adds a problem if some groups are late in reporting whether the release is healthy there. If
// the reports are still missing at the deadline of the rollout's current wave, even a good release fails. p has
// the fields that all problems of the rollout share.
func (l *list) addUnknownHealth(r Rollout, p Problem) {
	var overdue []UnknownHealth
	for _, g := range r.UnknownHealth {
		// A report is valid for DefaultTTL, so a working reporter would have sent one in that time.
		if l.now != nil && l.now.Sub(g.Since) >= running.DefaultTTL {
			overdue = append(overdue, g)
		}
	}
	if len(overdue) == 0 {
		return
	}

	for _, g := range overdue {
		p.Affected = append(p.Affected, g.Group)
	}
	first := overdue[0]
	p.Cause = cause.RolloutCanary // this cause covers any wait for a group to test the release
	p.State = r.Phase
	p.Since = &first.Since
	p.Summary = sentence.Colon(sentence.Value(first.Group), first.Reason)
	p.Fix = fixCheckReporters(p.Affected)
	l.add(p)
}

// fixCheckReporters returns the fix for groups whose clusters do not report which images they run.
func fixCheckReporters(groups []string) *sentence.Sentence {
	return sentence.New("fix-check-reporters", "check the reporters and the link of %s", sentence.List(groups, maxNamedGroups))
}

// filterInTree returns the paths that belong to groups in the tree, in the order of the tree.
func (l *list) filterInTree(paths []string) (found []string) {
	for _, g := range l.Tree.GetGroups() {
		if slices.Contains(paths, g.Group) {
			found = append(found, g.Group)
		}
	}
	return found
}
