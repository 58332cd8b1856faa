package episodes

import (
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/domain/problem"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/notify"
)

// People are notified of a problem when it has lasted for some time, and again when it has stayed away for
// some time. An episode is a period in which the problem existed, and counts how often it occurred in that
// period.
//
// Between the two notifications, one of the problem's episodes is marked as notified. The mark is saved with
// the episode, so the next leader repeats no notification, and reports the end.

const (
	// notifyAfter is how long a problem must last before people are notified. A restart or an upgrade takes
	// less time.
	notifyAfter = 3 * time.Minute
	// notifyPause is the minimum time between two notifications. The problems that become due during the pause
	// are sent together.
	notifyPause = time.Minute
	// relapseTime is how long after an occurrence the problem is considered likely to return.
	relapseTime = 2 * time.Hour
)

// endDelays lists how long a problem must stay away before its end is reported. The entries apply to a problem
// that has occurred once within relapseTime, twice, and more often.
var endDelays = []time.Duration{time.Minute, 5 * time.Minute, 30 * time.Minute}

// takeNotifications returns the notifications that are due, and marks them as sent. isWanted reports whether
// any target accepts a notification. A problem that no target accepts stays due, in case a target is added
// later.
func (j *journal) takeNotifications(now time.Time, isWanted func(notify.Problem) bool) []notify.Problem {
	notified := j.notifiedProblems()
	ends := j.takeEnds(notified, now)
	beginnings := j.takeBeginnings(notified, now, isWanted)
	return append(ends, beginnings...)
}

// takeEnds returns a notification for each notified problem that has stayed away, and removes its mark.
func (j *journal) takeEnds(notified map[string][]*episode, now time.Time) (due []notify.Problem) {
	for _, id := range slices.Sorted(maps.Keys(notified)) {
		history := notified[id]
		if j.isPresent(id) || !hasStayedAway(history, now) {
			continue
		}

		// The notification covers the episodes from the marked one onward. Each of these histories has one.
		marked := slices.IndexFunc(history, func(e *episode) bool { return e.GetNotified() })
		due = append(due, notificationOf(history[marked:]...))
		j.setNotified(history[marked], false /* notified */)
	}
	return due
}

// takeBeginnings returns a notification for each recorded problem that has lasted, and marks its episode. It skips
// the problems of which people were already notified, and those that are only advice.
func (j *journal) takeBeginnings(
	notified map[string][]*episode, now time.Time, isWanted func(notify.Problem) bool,
) (due []notify.Problem) {
	for _, id := range slices.Sorted(maps.Keys(j.present)) {
		e := j.recent[id].episode
		p := j.present[id]
		if notified[id] != nil || p.Severity == problem.Advice {
			continue
		}
		if !isRecorded(e) || !hasLasted(e, now) {
			continue
		}

		// The episode has the problem as it was when it was recorded, so take the current details from the list.
		notification := notificationOf(e)
		notification.Summary = p.Summary.GetText()
		notification.Fix = p.Fix.GetText()
		notification.Command = p.Command
		notification.Affected = p.Affected
		notification.Severity = string(p.Severity)
		notification.Listed = p
		if isWanted(notification) {
			due = append(due, notification)
			j.setNotified(e, true /* notified */)
		}
	}
	return due
}

// notifiedProblems returns the problems whose beginning was reported, but whose end was not. It maps the ID of
// each problem to all of its episodes, the oldest first.
func (j *journal) notifiedProblems() map[string][]*episode {
	hasMark := map[string]bool{}
	for _, e := range j.episodes {
		if e.GetNotified() {
			hasMark[e.GetProblem()] = true
		}
	}
	if len(hasMark) == 0 {
		return nil
	}

	histories := map[string][]*episode{}
	for _, e := range j.all() {
		if id := e.GetProblem(); hasMark[id] {
			histories[id] = append(histories[id], e)
		}
	}
	return histories
}

// hasLasted reports whether a problem that exists now has existed for notifyAfter. Normally only its latest
// occurrence counts. If it has occurred at least notableCount times, all occurrences count together.
func hasLasted(e *episode, now time.Time) bool {
	if e.GetCount() < notableCount {
		return now.Sub(e.GetLastStart().AsTime()).Abs() >= notifyAfter // Abs, since the clock may have been set back
	}

	totalSeconds := now.Sub(e.GetStart().AsTime()).Abs().Seconds() - e.GetPauseSeconds()
	return totalSeconds >= notifyAfter.Seconds()
}

// hasStayedAway reports whether the last episode of a problem ended long enough ago for the end to be
// reported. history contains the problem's episodes, the oldest first. The more often the problem has occurred
// recently, the longer the delay is.
func hasStayedAway(history []*episode, now time.Time) bool {
	end := history[len(history)-1].GetEnd()
	if end == nil {
		return false
	}

	occurrences := 0
	for _, e := range history {
		if end.AsTime().Sub(e.GetEnd().AsTime()) < relapseTime {
			occurrences += int(e.GetCount())
		}
	}

	return now.Sub(end.AsTime()).Abs() >= delayOfEnd(occurrences)
}

// delayOfEnd returns the entry of endDelays for a problem with the given number of recent occurrences.
func delayOfEnd(occurrences int) time.Duration {
	if occurrences <= 1 {
		return endDelays[0]
	}
	if occurrences > len(endDelays) {
		return endDelays[len(endDelays)-1]
	}
	return endDelays[occurrences-1]
}

// setNotified replaces an episode in the journal with a copy that has the given mark.
func (j *journal) setNotified(old *episode, notified bool) {
	e := proto.CloneOf(old)
	e.Notified = notified
	j.put(e)

	// j.recent points to the problem's latest episode. If that is the one that was replaced, it needs the copy, too.
	if t := j.recent[e.GetProblem()]; t != nil && t.episode.GetNumber() == e.GetNumber() {
		t.episode = e
	}
}

// notificationOf returns one notification for one or more episodes of the same problem, which are ordered from
// oldest to newest.
func notificationOf(episodes ...*episode) notify.Problem {
	first := episodes[0]
	last := episodes[len(episodes)-1]
	notification := notify.Problem{
		ID:       first.GetProblem(),
		Cause:    first.GetCause(),
		Severity: first.GetSeverity(),
		State:    first.GetState(),
		Subject: problem.Subject{
			Group:   first.GetGroup(),
			Site:    first.GetSite(),
			Ref:     first.GetRef(),
			Rollout: first.GetRollout(),
		},
		Summary:   first.GetSummary(),
		Affected:  first.GetAffected(),
		Title:     first.GetArgs()["title"],
		Start:     first.GetStart().AsTime(),
		LastStart: last.GetLastStart().AsTime(),
	}

	for _, e := range episodes {
		notification.Count += e.GetCount()
	}
	if last.GetEnd() != nil {
		notification.End = new(last.GetEnd().AsTime())
	}
	return notification
}
