// Package episodes records when problems begin and end. An episode is a period in which a problem existed.
//
// The leader of each group compares the current list of problems with its journal of episodes, and commits the
// difference to the group's raft log. The next leader continues from there. The list is computed from the
// reports that the leader has anyway, so each group records its whole subtree, and nothing crosses a link.
// pkg/agent/DESIGN.md gives the reasons for the rules.
package episodes

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/domain/problem"
	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/text/phrase"
)

const (
	// A problem is notable, and is recorded, when it has been observed for notableAfter, or has occurred
	// notableCount times. A shorter problem is usually caused by a restart or an election.
	notableAfter = 10 * time.Second
	notableCount = 3

	// maxPause is the longest pause after which a returning problem continues its episode. After a longer
	// pause it begins a new episode.
	maxPause = 10 * time.Minute
	// maxBackdating limits how long before its first observation a problem may start. If a site reports an
	// earlier start, its clock may be wrong.
	maxBackdating = 2 * time.Minute
	// maxSummaryBytes limits the length of an episode's summary.
	maxSummaryBytes = 400
)

// episode is a period in which a problem existed, possibly with short pauses. An episode is never modified
// once it is in the journal: a change replaces it with a copy.
type episode = catalogv1.Episode

// journal contains the episodes of one group during one term of its leader. It reads no clock and does no I/O.
// The leader calls update with the current list of problems, and a problem passes through these stages:
//
//  1. Observed: the problem is in recent, and its episode has the number 0.
//  2. Recorded: the problem has become notable. Its episode has a number, and is also in episodes.
//  3. Ended: the problem has left the list. If it returns within maxPause, that is another occurrence in the
//     same episode. Otherwise it is over, and is removed from recent.
//
// The subject of a problem is the site or the group that it is about. While a subject can't report, its
// problems leave the list without being solved. The field visibility tracks that.
type journal struct {
	group      string
	visibility visibility

	// episodes contains the recorded episodes, by number.
	episodes map[uint64]*episode
	// unsaved contains the numbers of the episodes that were changed or dropped since they were last saved.
	unsaved map[uint64]bool
	// sizeBytes is the encoded size of all episodes.
	sizeBytes int
	// lastNumber is the highest number that an episode has had.
	lastNumber uint64

	// prehistories contains, by group, the special episode for the time before the group was first seen.
	prehistories map[string]*episode
	// recent contains the problems that exist or have ended recently, by problem ID.
	recent map[string]*trackedProblem
	// updatedAt is the time of the last call of update.
	updatedAt time.Time
	// present contains the problems that the last call of update found, by the problem ID of their episodes.
	present map[string]problem.Problem
}

// trackedProblem follows a problem from its first observation until maxPause after its end.
type trackedProblem struct {
	// episode is the problem's latest episode. Its number is 0 until the problem is notable and is recorded.
	episode *episode
	// observedFor is how long the problem has existed before it was recorded.
	observedFor time.Duration
}

// isOver reports whether the problem ended so long ago that its return would begin a new episode.
func (t *trackedProblem) isOver(now time.Time) bool {
	end := t.episode.GetEnd()
	return end != nil && now.Sub(end.AsTime()).Abs() > maxPause
}

// newJournal returns a journal that continues the stored episodes.
func newJournal(group string, stored []*episode, now time.Time) *journal {
	j := &journal{
		group:        group,
		visibility:   visibility{ownGroup: group},
		updatedAt:    now,
		episodes:     map[uint64]*episode{},
		unsaved:      map[uint64]bool{},
		prehistories: map[string]*episode{},
		recent:       map[string]*trackedProblem{},
	}

	for _, e := range stored {
		j.put(e)
		if isPrehistory(e) {
			j.prehistories[e.GetGroup()] = e
		} else {
			j.recent[e.GetProblem()] = &trackedProblem{episode: e}
		}
	}
	clear(j.unsaved) // put has marked the episodes as unsaved, but they are stored already.
	return j
}

// isRecorded reports whether an episode is in the journal. It gets its number at that time.
func isRecorded(e *episode) bool { return e.GetNumber() != 0 }

// isPrehistory reports whether an episode is the prehistory of its group: the only episode without a start. It
// is not about a problem, but stands for the time before the group was first seen, when nothing was recorded
// about it.
func isPrehistory(e *episode) bool { return e.GetStart() == nil }

// notePrehistories adds a prehistory for each new group in the tree, and drops those of the groups that have
// left it.
func (j *journal) notePrehistories(tree *adminv1.TreeResponse, now time.Time) {
	inTree := make(map[string]bool, len(tree.Groups))
	for _, g := range tree.Groups {
		inTree[g.Group] = true
		if j.prehistories[g.Group] == nil {
			j.prehistories[g.Group] = &episode{Cause: cause.NotRecorded, Group: g.Group, End: timestamppb.New(now)}
			j.put(j.prehistories[g.Group])
		}
	}

	for group, prehistory := range j.prehistories {
		if !inTree[group] {
			j.drop(prehistory)
			delete(j.prehistories, group)
		}
	}
}

// noteGap records a period in which nothing was recorded, because the group was down or had no leader.
func (j *journal) noteGap(from, to time.Time) {
	j.put(&episode{
		Problem:   cause.NotRecorded,
		Cause:     cause.NotRecorded,
		Severity:  string(problem.Warning),
		Group:     j.group,
		Summary:   "nothing was recorded, because the group was down or had no leader",
		Count:     1,
		Start:     timestamppb.New(from),
		LastStart: timestamppb.New(from),
		End:       timestamppb.New(to),
	})

	// Anything may have happened during the gap, so forget which subjects were answering.
	j.visibility = visibility{ownGroup: j.group}
	j.updatedAt = to
}

// update compares the journal with the current list of problems, and returns the episodes that have begun or
// ended.
func (j *journal) update(tree *adminv1.TreeResponse, problems []problem.Problem, now time.Time) (changed []*episode) {
	j.notePrehistories(tree, now)
	j.visibility.update(tree, problems, now)

	begun := j.notePresent(problems, now)
	ended := j.noteAbsent(now)
	j.updatedAt = now
	return append(begun, ended...)
}

// notePresent begins or continues an episode for each problem that exists, and fills j.present. It returns the
// episodes that have begun.
func (j *journal) notePresent(problems []problem.Problem, now time.Time) (begun []*episode) {
	j.present = map[string]problem.Problem{}
	for _, p := range problems {
		e := j.newEpisode(p)
		// An outage is recorded even if maxOffline allows it, which lowers its severity to advice.
		worthRecording := p.Severity != problem.Advice || isOutage(e)
		if !worthRecording || !j.visibility.isCredible(e) {
			continue
		}
		if j.isPresent(e.GetProblem()) {
			continue // an earlier problem of the list shares this episode
		}

		j.present[e.GetProblem()] = p
		if began := j.observe(e, j.startOf(p, e, now), now); began {
			begun = append(begun, e)
		}
	}
	return begun
}

// noteAbsent ends or forgets the problems that are not in the list any more. It returns the recorded episodes that
// have ended.
func (j *journal) noteAbsent(now time.Time) (ended []*episode) {
	for _, id := range slices.Sorted(maps.Keys(j.recent)) {
		if j.isPresent(id) {
			continue
		}

		tracked := j.recent[id]
		switch {
		case tracked.isOver(now):
			delete(j.recent, id)
		case tracked.episode.GetEnd() != nil:
			// The episode has ended, but the problem may still return and continue it.
		case isRecorded(tracked.episode):
			// End the episode only if its subject can report. Otherwise leave it open.
			if j.visibility.wouldBeListed(tracked.episode) {
				tracked.episode = withEnd(tracked.episode, now)
				j.put(tracked.episode)
				ended = append(ended, tracked.episode)
			}
		case j.echoesOutage(tracked.episode):
			// Forget the problem, so that it does not count as an occurrence.
			delete(j.recent, id)
		default:
			// The problem has ended before it was recorded.
			tracked.episode = withEnd(tracked.episode, now)
		}
	}
	return ended
}

// isPresent reports whether the last call of update found the problem with the given ID.
func (j *journal) isPresent(id string) bool {
	_, found := j.present[id]
	return found
}

// newEpisode converts a problem to an episode that has no number and no times yet.
func (j *journal) newEpisode(p problem.Problem) *episode {
	about := p.Subject
	e := &episode{
		Problem:  p.ID(),
		Cause:    p.Cause,
		Args:     p.Args,
		Severity: string(p.Severity),
		State:    p.State,
		Group:    cmp.Or(about.Group, j.group),
		Site:     about.Site,
		Ref:      about.Ref,
		Rollout:  about.Rollout,
		Summary:  phrase.Clip(p.Summary.GetText(), maxSummaryBytes),
		Affected: p.Affected,
	}
	e.GroupLost = isOutage(e) && j.visibility.subjects[subject{group: about.Group}].isSilent

	// Thousands of deletions can wait at once, so all refs with the same cause share one episode.
	if about.Ref != "" {
		e.Problem = p.Cause
	}
	return e
}

// isOutage reports whether an episode is about a site or a group that is unreachable.
func isOutage(e *episode) bool { return states.OfSite(e) == states.Unreachable }

// isAllowedOutage reports whether an episode is about an outage that the setting maxOffline allows.
func isAllowedOutage(e *episode) bool {
	return isOutage(e) && e.GetSeverity() == string(problem.Advice)
}

// echoesOutage reports whether a short problem is only an aftereffect of an outage. That is assumed if a group
// below reports that it has no parent: its report can arrive only once it has a parent again.
func (j *journal) echoesOutage(e *episode) bool {
	return e.GetCause() == cause.NoParent && e.GetGroup() != j.group
}

// startOf returns the start to use if the problem p is new. e is the episode for p. The start is the earliest
// of:
//
//   - now
//   - for an outage, the time at which the subject fell silent
//   - the problem's own start time, if that is less than maxBackdating ago
//
// But the start is never before hiddenAt, the last time at which the subject had no way to report.
func (j *journal) startOf(p problem.Problem, e *episode, now time.Time) time.Time {
	start := now
	s := j.visibility.subjects[subjectOf(e)]
	if isOutage(e) && s.isSilent {
		start = s.since
	}
	if p.Since != nil && p.Since.Before(start) && now.Sub(*p.Since) < maxBackdating {
		start = *p.Since
	}
	return later(start, s.hiddenAt)
}

// observe notes that a problem exists now, and reports whether it has recorded the beginning of an occurrence, or
// that an outage is no longer allowed. e is a fresh result of newEpisode, which observe completes. start is used
// only if the problem is new or has returned.
func (j *journal) observe(e *episode, start, now time.Time) (mustAnnounce bool) {
	tracked := j.recent[e.GetProblem()]
	if tracked == nil || tracked.isOver(start) {
		tracked = &trackedProblem{}
		j.recent[e.GetProblem()] = tracked
	}
	old := tracked.episode
	copyHistory(e, old)

	switch {
	case old == nil: // the problem is new
		e.Count = 1
		e.Start = timestamppb.New(start)
		e.LastStart = timestamppb.New(start)
		// An outage has existed since its subject fell silent, so that time counts toward notableAfter.
		if s := j.visibility.subjects[subjectOf(e)]; isOutage(e) && s.isSilent {
			tracked.observedFor = now.Sub(s.since)
		}
	case old.GetEnd() != nil: // the problem has returned after a pause
		pauseStart := old.GetEnd().AsTime()
		pauseEnd := later(start, pauseStart)
		e.Count++
		e.LastStart = timestamppb.New(pauseEnd)
		e.PauseSeconds += pauseEnd.Sub(pauseStart).Seconds()
	case !isRecorded(old): // the problem continues, and is not recorded yet
		tracked.observedFor += max(0, now.Sub(j.updatedAt))
	default: // the problem continues, and is recorded
		j.rewriteIfWorse(tracked, e)
		return isAllowedOutage(old) && e.GetSeverity() == string(problem.Error)
	}

	tracked.episode = e
	if !j.shouldRecord(tracked) {
		return false
	}
	j.put(e)
	return true
}

// copyHistory copies into e what the problem's earlier episode has accumulated. old is nil if there is none.
func copyHistory(e, old *episode) {
	e.Number = old.GetNumber()
	e.Count = old.GetCount()
	e.PauseSeconds = old.GetPauseSeconds()
	e.Start = old.GetStart()
	e.LastStart = old.GetLastStart()
	e.Notified = old.GetNotified()

	affected := slices.Concat(old.GetAffected(), e.GetAffected())
	slices.Sort(affected)
	e.Affected = slices.Compact(affected)
}

// rewriteIfWorse replaces the recorded episode of a problem with e if the problem has become an error, or its list
// Affected has grown. A changed text is no reason, since the texts change all the time.
func (j *journal) rewriteIfWorse(tracked *trackedProblem, e *episode) {
	old := tracked.episode
	escalated := e.GetSeverity() != old.GetSeverity() && e.GetSeverity() == string(problem.Error)
	if escalated {
		// People were notified that something will fail. Now that it does, they are notified again.
		e.Notified = false
	}
	if escalated || len(e.GetAffected()) > len(old.GetAffected()) {
		tracked.episode = e
		j.put(e)
	}
}

// shouldRecord reports whether the current occurrence of a problem goes into the journal.
func (j *journal) shouldRecord(tracked *trackedProblem) bool {
	if isRecorded(tracked.episode) {
		return true // it continues an episode that is there already
	}
	isNotable := tracked.observedFor >= notableAfter || tracked.episode.GetCount() >= notableCount
	return isNotable && !j.isFull()
}

// hasPendingDecisions reports whether a problem may soon be recorded or ended only because time passes,
// without any new report.
func (j *journal) hasPendingDecisions() bool {
	for _, t := range j.recent {
		if !isRecorded(t.episode) && t.episode.GetEnd() == nil {
			return true
		}
	}
	return j.visibility.hasChangedLately()
}

// withEnd returns a copy of an episode that ends now.
func withEnd(e *episode, now time.Time) *episode {
	e = proto.CloneOf(e)
	// The end must not precede the start, even if the clock was set back.
	e.End = timestamppb.New(later(now, e.GetLastStart().AsTime()))
	return e
}

func later(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}
