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
func (j *journal) takeNotifications(now time.Time, isWanted func(notify.Problem) bool) (due []notify.Problem) {
	notified := j.notifiedProblems()

	// Report the end of each notified problem that has stayed away.
	for _, id := range slices.Sorted(maps.Keys(notified)) {
		history := notified[id]
		if j.isPresent(id) || !hasStayedAway(history, now) {
			continue
		}

		// Report the episodes from the marked one onward. notifiedProblems returns only histories that contain
		// a marked episode.
		sinceNotified := history[slices.IndexFunc(history, (*episode).GetNotified):]
		due = append(due, notificationOf(sinceNotified...))
		j.setNotified(sinceNotified[0], false /* notified */)
	}

	// Report each recorded problem that has lasted, unless people were already notified of it.
	for _, id := range slices.Sorted(maps.Keys(j.present)) {
		e := j.recent[id].episode
		p := j.present[id]
		isDue := notified[id] == nil && isRecorded(e) && hasLasted(e, now)
		if !isDue || p.Severity == problem.Advice {
			continue
		}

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
	// First find the problems that have a marked episode. Then collect all episodes of these problems.
	problems := map[string][]*episode{}
	for _, e := range j.episodes {
		if e.GetNotified() {
			problems[e.GetProblem()] = nil
		}
	}
	if len(problems) == 0 {
		return nil
	}

	for _, e := range j.all() {
		if history, found := problems[e.GetProblem()]; found {
			problems[e.GetProblem()] = append(history, e)
		}
	}
	return problems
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
