// Package episodes records when problems begin and end.
//
// The leader of each group compares the present list of problems with its journal, and commits the difference to the
// group's raft log. The next leader continues from there. The list comes from the reports that the leader has anyway, so
// each group records its whole subtree, and nothing crosses a link. pkg/agent/DESIGN.md has the reasons for the rules.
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
	// A problem is recorded when it was seen for notableAfter, or has occurred notableCount times. A shorter one is
	// usually a restart or an election.
	notableAfter, notableCount = 10 * time.Second, 3
	// maxPause is the longest pause after which a problem continues its episode.
	maxPause = 10 * time.Minute
	// maxBackdating is how long before it was seen a problem may start. An earlier time may be that of a wrong clock.
	maxBackdating = 2 * time.Minute
	// maxSummaryBytes is in bytes.
	maxSummaryBytes = 400
)

// episode is never modified once the journal has it.
type episode = catalogv1.Episode

// journal has the episodes of one group during one term of its leader. It uses no clock and does no I/O.
type journal struct {
	group      string
	visibility visibility

	episodes   map[uint64]*episode // by number
	unsaved    map[uint64]bool     // the numbers of those that were changed or dropped
	sizeBytes  int                 // of all episodes
	lastNumber uint64              // the highest so far

	origins   map[string]*episode        // by group
	recent    map[string]*trackedProblem // by problem
	updatedAt time.Time                  // the last call of update
	present   map[string]problem.Problem // what that call has seen, by the problem of its episode
}

// trackedProblem follows a problem until maxPause after its end. Its episode has no number while it is not notable.
type trackedProblem struct {
	episode     *episode
	observedFor time.Duration
}

// isOver reports whether the problem has paused for so long that its return would be a new episode.
func (t *trackedProblem) isOver(now time.Time) bool {
	end := t.episode.GetEnd()
	return end != nil && now.Sub(end.AsTime()).Abs() > maxPause
}

// newJournal continues the stored episodes.
func newJournal(group string, stored []*episode, now time.Time) *journal {
	j := &journal{
		group:      group,
		visibility: visibility{ownGroup: group},
		updatedAt:  now,
		episodes:   map[uint64]*episode{},
		unsaved:    map[uint64]bool{},
		origins:    map[string]*episode{},
		recent:     map[string]*trackedProblem{},
	}
	for _, e := range stored {
		j.put(e)
		if isOrigin(e) {
			j.origins[e.GetGroup()] = e
		} else {
			j.recent[e.GetProblem()] = &trackedProblem{episode: e}
		}
	}
	clear(j.unsaved)
	return j
}

// isOrigin reports whether an episode stands for all the time before its group was first seen.
func isOrigin(e *episode) bool { return e.GetStart() == nil }

// noteOrigins keeps one origin for each group of the tree.
func (j *journal) noteOrigins(tree *adminv1.TreeResponse, now time.Time) {
	present := make(map[string]bool, len(tree.Groups))
	for _, g := range tree.Groups {
		present[g.Group] = true
		if j.origins[g.Group] == nil {
			j.origins[g.Group] = &episode{Cause: cause.NotRecorded, Group: g.Group, End: timestamppb.New(now)}
			j.put(j.origins[g.Group])
		}
	}
	for group, origin := range j.origins {
		if !present[group] {
			j.drop(origin)
			delete(j.origins, group)
		}
	}
}

// noteGap records a time in which the group had no leader that could look.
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
	j.visibility = visibility{ownGroup: j.group}
	j.updatedAt = to
}

// update compares the journal with the present problems, and returns the episodes that have begun or ended.
func (j *journal) update(tree *adminv1.TreeResponse, problems []problem.Problem, now time.Time) (changed []*episode) {
	j.noteOrigins(tree, now)
	j.visibility.update(tree, problems, now)
	j.present = map[string]problem.Problem{}
	for _, p := range problems {
		e := j.newEpisode(p)
		worthRecording := p.Severity != problem.Advice || isOutage(e) // also one that maxOffline allows
		if !worthRecording || !j.visibility.isCredible(e) || j.isPresent(e.GetProblem()) {
			continue
		}
		j.present[e.GetProblem()] = p
		if j.observe(e, j.startOf(p, e, now), now) {
			changed = append(changed, e)
		}
	}
	for _, id := range slices.Sorted(maps.Keys(j.recent)) {
		switch t := j.recent[id]; {
		case j.isPresent(id):
		case t.isOver(now):
			delete(j.recent, id)
		case t.episode.GetEnd() != nil:
		case t.episode.GetNumber() == 0 && j.echoesOutage(t.episode):
			delete(j.recent, id)
		case t.episode.GetNumber() == 0:
			t.episode = withEnd(t.episode, now)
		case j.visibility.wouldBeListed(t.episode):
			t.episode = withEnd(t.episode, now)
			j.put(t.episode)
			changed = append(changed, t.episode)
		}
	}
	j.updatedAt = now
	return changed
}

func (j *journal) isPresent(problem string) bool {
	_, found := j.present[problem]
	return found
}

// newEpisode returns a problem as an episode without times.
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
	if about.Ref != "" { // thousands of deletions can wait at once
		e.Problem = p.Cause
	}
	return e
}

func isOutage(e *episode) bool { return states.OfSite(e) == states.Unreachable }

// echoesOutage reports whether a short problem only repeats an outage. The first report of a group that has just attached
// may still say that it has no parent.
func (j *journal) echoesOutage(e *episode) bool {
	return e.GetCause() == cause.NoParent && e.GetGroup() != j.group
}

// startOf returns when a problem has begun, if it is new.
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

// observe notes that a problem exists, and reports whether its start is news.
func (j *journal) observe(e *episode, start, now time.Time) (began bool) {
	tracked := j.recent[e.GetProblem()]
	if tracked == nil || tracked.isOver(start) {
		tracked = &trackedProblem{}
		j.recent[e.GetProblem()] = tracked
	}
	old := tracked.episode
	e.Number = old.GetNumber()
	e.Count = old.GetCount()
	e.PauseSeconds = old.GetPauseSeconds()
	e.Start = old.GetStart()
	e.LastStart = old.GetLastStart()
	e.Notified = old.GetNotified()
	e.Affected = slices.Compact(slices.Sorted(slices.Values(slices.Concat(old.GetAffected(), e.GetAffected()))))
	switch {
	case old == nil:
		e.Count = 1
		e.Start = timestamppb.New(start)
		e.LastStart = timestamppb.New(start)
		if s := j.visibility.subjects[subjectOf(e)]; isOutage(e) && s.isSilent {
			tracked.observedFor = now.Sub(s.since)
		}
	case old.GetEnd() != nil:
		start = later(start, old.GetEnd().AsTime())
		e.Count = e.GetCount() + 1
		e.LastStart = timestamppb.New(start)
		e.PauseSeconds += start.Sub(old.GetEnd().AsTime()).Seconds()
	case old.GetNumber() == 0:
		tracked.observedFor += max(0, now.Sub(j.updatedAt))
	default:
		// Texts change all the time, so they alone are no reason to write.
		escalated := e.GetSeverity() != old.GetSeverity() && e.GetSeverity() == string(problem.Error)
		if escalated { // people were told that something will fail, and now it does
			e.Notified = false
		}
		if escalated || len(e.GetAffected()) > len(old.GetAffected()) {
			tracked.episode = e
			j.put(e)
		}
		return false
	}
	tracked.episode = e
	isNotable := tracked.observedFor >= notableAfter || e.GetCount() >= notableCount
	if e.GetNumber() == 0 && (!isNotable || j.isFull()) {
		return false
	}
	j.put(e)
	return true
}

// hasPendingDecisions reports whether a problem may soon be recorded or ended, only because time passes.
func (j *journal) hasPendingDecisions() bool {
	for _, t := range j.recent {
		if t.episode.GetNumber() == 0 && t.episode.GetEnd() == nil {
			return true
		}
	}
	return j.visibility.hasChangedLately()
}

func withEnd(e *episode, now time.Time) *episode {
	e = proto.CloneOf(e)
	e.End = timestamppb.New(later(now, e.GetLastStart().AsTime())) // the clock may have been set back
	return e
}

func later(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}
