package episodes

import (
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/domain/problem"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/notify"
)

// People hear of a problem when it has lasted, and again when it has stayed away. In between, one of its episodes is marked
// as notified. The mark is saved with the episode, so the next leader repeats nothing, and reports the end.

const (
	// notifyAfter is how long a problem lasts before people hear of it. A restart or an upgrade takes less.
	notifyAfter = 3 * time.Minute
	// notifyPause follows a notification. What becomes due meanwhile is sent together.
	notifyPause = time.Minute
	// relapseTime is how long an occurrence makes the return of its problem likely.
	relapseTime = 2 * time.Hour
)

// endDelays has how long a problem must stay away before its end is reported: after one occurrence within relapseTime,
// after two, and after more.
var endDelays = []time.Duration{time.Minute, 5 * time.Minute, 30 * time.Minute}

// takeNotifications returns the news that is due, and notes it as sent. A problem that nobody wants stays due, for a
// target that is added later.
func (j *journal) takeNotifications(now time.Time, isWanted func(notify.Problem) bool) (due []notify.Problem) {
	notified := j.notifiedProblems()
	for _, id := range slices.Sorted(maps.Keys(notified)) {
		history := notified[id]
		if j.isPresent(id) || !hasStayedAway(history, now) {
			continue
		}
		sinceNotified := history[slices.IndexFunc(history, (*episode).GetNotified):]
		due = append(due, notificationOf(sinceNotified...))
		j.setNotified(sinceNotified[0], false)
	}
	for _, id := range slices.Sorted(maps.Keys(j.present)) {
		e := j.recent[id].episode
		p := j.present[id]
		isDue := notified[id] == nil && e.GetNumber() != 0 && hasLasted(e, now)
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
			j.setNotified(e, true)
		}
	}
	return due
}

// notifiedProblems returns all episodes of the problems whose end people wait for, oldest first.
func (j *journal) notifiedProblems() map[string][]*episode {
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

// hasLasted reports whether a present problem has existed for long enough: without a pause, or in many occurrences together.
func hasLasted(e *episode, now time.Time) bool {
	if e.GetCount() < notableCount {
		return now.Sub(e.GetLastStart().AsTime()).Abs() >= notifyAfter // the clock may have been set back
	}
	return now.Sub(e.GetStart().AsTime()).Abs().Seconds()-e.GetPauseSeconds() >= notifyAfter.Seconds()
}

// hasStayedAway reports whether the last episode of a problem has ended long enough ago.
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
	delay := endDelays[min(max(occurrences, 1), len(endDelays))-1]
	return now.Sub(end.AsTime()).Abs() >= delay
}

func (j *journal) setNotified(old *episode, notified bool) {
	e := proto.CloneOf(old)
	e.Notified = notified
	j.put(e)
	if t := j.recent[e.GetProblem()]; t != nil && t.episode.GetNumber() == e.GetNumber() {
		t.episode = e
	}
}

// notificationOf describes episodes of one problem together.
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
