package view

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/domain/problem"
	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/states"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// NotRecorded is the cause of an episode in which the group that records the history was down itself. Nothing
// is known about that time.
const NotRecorded = cause.NotRecorded

// History lists the problems that existed between Since and AsOf. No command prints it directly:
// [HistoryCursor] turns it into events.
type History struct {
	Since time.Time `json:"since"`
	AsOf  time.Time `json:"asOf"`
	// RecordedSince is when the answering group began to record. Nothing is known about the time before.
	RecordedSince time.Time `json:"recordedSince"`
	// GroupRecordedSince maps each group to the time at which its recording began. That is later than
	// RecordedSince if the group joined later. Nothing is known about a group that is missing here.
	GroupRecordedSince map[string]time.Time `json:"groupRecordedSince,omitempty"`
	// Volatile means that a restart of the leader would lose the latest episodes.
	Volatile bool      `json:"volatile,omitempty"`
	Episodes []Episode `json:"episodes"`
}

// Episode is a period in which a problem existed. If the problem returned after short pauses, one episode
// covers several occurrences. The fields from ID to Affected have the same meaning as in [Problem].
type Episode struct {
	ID       string            `json:"id"`
	Cause    string            `json:"cause"`
	Args     map[string]string `json:"args,omitempty"`
	Severity Severity          `json:"severity"`
	Subject  Subject           `json:"subject"`
	State    string            `json:"state,omitempty"`
	Summary  string            `json:"summary"`
	Affected []string          `json:"affected,omitempty"`

	// Start is when the first occurrence began.
	Start time.Time `json:"start"`
	// End is when the last occurrence ended. It is nil while the problem lasts.
	End *time.Time `json:"end,omitempty"`
	// Count is the number of occurrences.
	Count uint32 `json:"count"`
	// Seconds is how long all occurrences have lasted together.
	Seconds float64 `json:"seconds"`

	lastStart time.Time // when the last occurrence began
	groupLost bool      // the problem is that no site of the group answers
}

// HistoryOf converts the response of Episodes to its document.
func HistoryOf(resp *adminv1.EpisodesResponse) History {
	h := History{
		Since:              resp.GetSince().AsTime(),
		AsOf:               resp.GetAsOf().AsTime(),
		Volatile:           resp.GetVolatile(),
		RecordedSince:      cmp.Or(resp.GetRecordedSince(), resp.GetAsOf()).AsTime(),
		GroupRecordedSince: map[string]time.Time{},
		Episodes:           []Episode{},
	}

	for group, since := range resp.GetGroupRecordedSince() {
		h.GroupRecordedSince[group] = since.AsTime()
	}
	for _, e := range resp.GetEpisodes() {
		h.Episodes = append(h.Episodes, episodeOf(e, resp))
	}
	return h
}

// episodeOf converts one episode of resp. An episode that has not ended is measured up to the time of resp.
func episodeOf(e *catalogv1.Episode, resp *adminv1.EpisodesResponse) Episode {
	end := cmp.Or(e.GetEnd(), resp.GetAsOf()).AsTime()
	length := end.Sub(e.GetStart().AsTime())
	subject := Subject{Group: e.GetGroup(), Site: e.GetSite(), Ref: e.GetRef(), Rollout: e.GetRollout()}

	return Episode{
		ID:        e.GetProblem(),
		Cause:     e.GetCause(),
		Args:      e.GetArgs(),
		Severity:  Severity(e.GetSeverity()),
		Subject:   subject,
		State:     e.GetState(),
		Summary:   e.GetSummary(),
		Affected:  e.GetAffected(),
		Start:     e.GetStart().AsTime(),
		End:       timeOrNil(e.GetEnd()),
		Count:     e.GetCount(),
		Seconds:   max(0, length.Seconds()-e.GetPauseSeconds()),
		lastStart: e.GetLastStart().AsTime(),
		groupLost: e.GetGroupLost(),
	}
}

// maxSeparateEpisodes is how many new episodes of one problem get events of their own. If there are more, they
// are joined into one episode.
const maxSeparateEpisodes = 2

// HistoryCursor turns successive responses about the history of problems into events, and returns no event
// twice. The zero value has not returned any event yet.
//
// Each response repeats the episodes that it covers, and an episode may have changed since the last one. So
// the cursor counts the starts and ends in each episode. For example, a problem that began, ended and began
// again has the count 3. If the next response gives 4, only an end is new.
type HistoryCursor struct {
	// seen has the episodes of the previous response.
	seen map[episodeKey]seenEpisode
}

// seenEpisode is what a cursor remembers of an episode.
type seenEpisode struct {
	// transitions is how often the problem had started or ended.
	transitions     uint32
	isAllowedOutage bool
}

// episodeKey identifies an episode. The number alone is not enough, because a new leader reuses the number of
// an episode that was not stored.
type episodeKey struct {
	number  uint64
	problem string
}

// Events returns an event for the starts and ends of problems that the previous response did not contain,
// oldest first. It advances the cursor, so that resp is the previous response of the next call.
func (c *HistoryCursor) Events(resp *adminv1.EpisodesResponse) (out []Event) {
	// Count the starts and ends of each episode, and compare with the previous response to find the changed ones.
	seen := map[episodeKey]seenEpisode{}
	startedByProblem := map[string][]Episode{}
	for _, stored := range resp.GetEpisodes() {
		episode := episodeOf(stored, resp)
		key := episodeKey{number: stored.GetNumber(), problem: stored.GetProblem()}
		currentCount := episode.countTransitions()
		seen[key] = seenEpisode{transitions: currentCount, isAllowedOutage: episode.isAllowedOutage()}

		previousCount := c.seen[key].transitions
		switch {
		case c.seen[key].isAllowedOutage && !episode.isAllowedOutage():
			// The outage has lasted too long, so its start is repeated as a warning.
			startedByProblem[episode.ID] = append(startedByProblem[episode.ID], episode)
		case previousCount == currentCount: // The episode has not changed.
		case previousCount == currentCount-1 && episode.End != nil:
			// Only the end is new.
			out = append(out, episode.endEvent(resp.GetSite()))
		default:
			// A start is new. Collect such episodes by problem, so that many of them can be joined below.
			startedByProblem[episode.ID] = append(startedByProblem[episode.ID], episode)
		}
	}
	c.seen = seen

	for _, episodes := range startedByProblem {
		out = append(out, eventsOfStarted(episodes, resp.GetSite())...)
	}

	slices.SortStableFunc(out, func(a, b Event) int {
		return cmp.Or(a.Time.Compare(*b.Time), strings.Compare(a.Problem.ID, b.Problem.ID))
	})
	return out
}

// countTransitions returns how often the problem has started or ended in the episode. Each occurrence has a
// start and an end, unless it is the last one and still lasts.
func (e Episode) countTransitions() uint32 {
	if e.End == nil {
		return 2*e.Count - 1
	}
	return 2 * e.Count
}

// eventsOfStarted returns the events for the episodes of one problem that have a new start. reporter is the site
// whose agent sent the history.
func eventsOfStarted(episodes []Episode, reporter string) (events []Event) {
	if len(episodes) > maxSeparateEpisodes {
		episodes = []Episode{joinEpisodes(episodes)}
	}
	for _, e := range episodes {
		events = append(events, e.startEvent(reporter))
		// With several occurrences, the text of the start event includes the end, so there is no end event.
		if e.End != nil && e.Count == 1 {
			events = append(events, e.endEvent(reporter))
		}
	}
	return events
}

// joinEpisodes combines episodes of one problem into a single episode. There must be at least one, and they
// must be ordered by their start.
func joinEpisodes(episodes []Episode) Episode {
	joined := episodes[len(episodes)-1]
	joined.Start = episodes[0].Start
	joined.Count = 0
	joined.Seconds = 0
	joined.Affected = nil

	for _, e := range episodes {
		joined.Count += e.Count
		joined.Seconds += e.Seconds
		joined.Affected = append(joined.Affected, e.Affected...)

		// Allowed outages must not hide one that was not allowed.
		if joined.isAllowedOutage() && !e.isAllowedOutage() {
			joined.Severity = e.Severity
			joined.Summary = e.Summary
		}
	}

	slices.Sort(joined.Affected)
	joined.Affected = slices.Compact(joined.Affected)
	return joined
}

// isAllowedOutage reports whether the episode is an outage that the setting maxOffline allows. No other advice
// is recorded.
func (e Episode) isAllowedOutage() bool { return e.Severity == Severity(problem.Advice) }

// eventReasons returns the Reason of the event for the episode's start, and of the event for its end.
func (e Episode) eventReasons() (start, end string) {
	switch {
	case e.Cause == cause.Cloned:
		return "SiteCloned", "ProblemEnded"
	case e.groupLost:
		return "GroupLost", "GroupBack"
	case states.Site(e.State) == states.Unreachable:
		return "MemberLost", "MemberBack"
	}
	return "ProblemBegan", "ProblemEnded"
}

// maxEventSkew is how much the times may differ at which two groups record the same event.
const maxEventSkew = time.Minute

// Tells reports whether the history covers an event from an agent's own list, so that printing the event would
// be a repetition. The history covers only outages and cloned sites, in two cases:
//
//   - The event is after AsOf, so a later response will add it to the history.
//   - An episode matches the event. A match is required, because a group that was cut off may have seen
//     outages that the history lacks.
func (h History) Tells(ev Event) bool {
	recordedReasons := []string{"GroupLost", "GroupBack", "MemberLost", "MemberBack", "SiteCloned"}
	if ev.Time == nil || !slices.Contains(recordedReasons, ev.Reason) {
		return false
	}

	matches := func(e Episode) bool { return e.matchesEvent(ev) }
	return ev.Time.After(h.AsOf) || slices.ContainsFunc(h.Episodes, matches)
}

// matchesEvent reports whether an event belongs to the episode. The event must have the reason of the
// episode's start or end, and lie within the episode, give or take maxEventSkew. It does not check that both
// are about the same site or group. ev.Time must not be nil.
func (e Episode) matchesEvent(ev Event) bool {
	// An event from the lost site itself never matches. It describes what that site saw while it was cut off,
	// and not its own outage.
	if e.groupLost && e.Subject.Site == ev.Site {
		return false
	}

	startReason, endReason := e.eventReasons()
	sameReason := ev.Reason == startReason || ev.Reason == endReason
	afterStart := ev.Time.After(e.Start.Add(-maxEventSkew))
	beforeEnd := e.End == nil || ev.Time.Before(e.End.Add(maxEventSkew))
	return sameReason && afterStart && beforeEnd
}

// subjectText names the rollout, the site or the group that had the problem.
func (e Episode) subjectText() string {
	subject := e.Subject
	switch {
	case subject.Rollout != "":
		return "rollout " + subject.Rollout
	case subject.Site != "" && !e.groupLost:
		return subject.Site + " of " + subject.Group
	}
	return subject.Group
}

// eventSite returns the Site of the episode's events, which is usually the site that had the problem. For an
// outage, or a problem without a site, it returns reporter: the site whose agent sent the history.
func (e Episode) eventSite(reporter string) string {
	if states.Site(e.State) == states.Unreachable {
		return reporter
	}
	return cmp.Or(e.Subject.Site, reporter)
}

// durationText formats how long all occurrences have lasted together.
func (e Episode) durationText() string {
	return durationText(time.Duration(e.Seconds * float64(time.Second)))
}

// maxDisplayedAffected is the maximum number of affected groups that an event names.
const maxDisplayedAffected = 3

// startEvent returns the event for the start of the last occurrence. reporter is the site whose agent sent the
// history.
func (e Episode) startEvent(reporter string) Event {
	text := nonEmptyJoin(e.subjectText()+": "+e.Cause, ": ", e.Summary)
	if n := len(e.Affected); n > 0 {
		text += "; affects " + strings.Join(e.Affected[:min(n, maxDisplayedAffected)], ", ")
		if n > maxDisplayedAffected {
			text += fmt.Sprintf(" and %d more", n-maxDisplayedAffected)
		}
	}

	switch {
	case e.End == nil:
		text += "; ongoing, " + e.durationText() + " so far"
	case e.Count > 1:
		text += "; " + e.durationText() + " in total, ended " + timeText(e.End)
	}

	eventType := "Warning"
	if e.isAllowedOutage() {
		eventType = "Normal"
	}

	reason, _ := e.eventReasons()
	return Event{
		SchemaVersion: SchemaVersion,
		Time:          &e.lastStart,
		First:         &e.Start,
		Type:          eventType,
		Reason:        reason,
		Site:          e.eventSite(reporter),
		Ref:           e.Subject.Ref,
		Message:       text,
		Count:         e.Count,
		Problem:       &e,
	}
}

// endEvent returns the event for the end of the last occurrence. e.End must not be nil. reporter is the site
// whose agent sent the history.
func (e Episode) endEvent(reporter string) Event {
	_, reason := e.eventReasons()
	text := e.subjectText() + ": " + e.Cause + " ended after " + durationText(e.End.Sub(e.lastStart))

	return Event{
		SchemaVersion: SchemaVersion,
		Time:          e.End,
		First:         e.End,
		Type:          "Normal",
		Reason:        reason,
		Site:          e.eventSite(reporter),
		Ref:           e.Subject.Ref,
		Message:       text,
		Count:         1,
		Problem:       &e,
	}
}
