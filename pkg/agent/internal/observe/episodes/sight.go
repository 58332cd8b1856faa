package episodes

import (
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/domain/problem"
	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/states"
)

const (
	// reconnectTime is how long a group may need to find a parent that has returned, or has a new leader. It may first
	// have to notice that its old connection is dead.
	reconnectTime = time.Minute
	// recheckTime is how long a site that has returned may need to find its problems again.
	recheckTime = 30 * time.Second
)

// subject is a group, or one of its sites.
type subject struct{ group, site string }

func subjectOf(e *episode) subject { return subject{e.GetGroup(), e.GetSite()} }

// contact is what the leader knows of a subject.
type contact struct {
	silent bool
	since  time.Time // from when on it was silent, or was not
	// hidden is the last time at which a silent subject had no way to report. It is zero if it has reported since.
	hidden time.Time
	report *adminv1.TreeMember // nil for a group
}

// sight knows what the leader can see. The list of problems says nothing about the rest.
type sight struct {
	own      string // the leader's group
	now      time.Time
	subjects map[subject]contact
}

func (s *sight) update(tree *adminv1.TreeResponse, problems []problem.Problem, now time.Time) {
	outages := problem.Outages(problems)
	next := make(map[subject]contact, len(s.subjects))
	note := func(x subject, silent bool, report *adminv1.TreeMember, lastContact *timestamppb.Timestamp) {
		c, known := s.subjects[x]
		clockWentBack := now.Before(later(c.since, c.hidden))
		if !known || c.silent != silent || clockWentBack {
			c = contact{silent: silent, since: now}
		}
		_, behindOutage := outages[x.group]
		switch {
		case !silent:
		case behindOutage:
			c.hidden = now
		case s.sinceLastLook(lastContact.AsTime(), now): // it came and went, so it had a way to report
			c.hidden = time.Time{}
		case !known && x.group != s.own:
			c.hidden = now
		}
		c.report = report
		next[x] = c
	}
	for _, g := range tree.Groups {
		allSilent := !g.Answers
		for _, m := range g.Members {
			silent := states.Site(m.State).Silent()
			allSilent = allSilent && silent
			note(subject{g.Group, m.Site}, silent, m, m.LastContact)
		}
		note(subject{group: g.Group}, allSilent, nil, g.LastContact)
	}
	s.now = now
	s.subjects = next
}

// sinceLastLook reports whether a time is between the previous update and now.
func (s *sight) sinceLastLook(t, now time.Time) bool {
	return s.subjects != nil && t.After(s.now) && !t.After(now)
}

// believes reports whether a problem in the list is more than a report that has not arrived yet.
func (s *sight) believes(e *episode) bool {
	if e.GetCause() == cause.Unheard {
		return false
	}
	return !isOutage(e) || s.now.Sub(s.subjects[subjectOf(e)].hidden) >= reconnectTime
}

// wouldShow reports whether a problem would be in the list if it still existed.
func (s *sight) wouldShow(e *episode) bool {
	c, exists := s.subjects[subjectOf(e)]
	switch {
	case !exists: // it was removed from the tree
		return true
	case c.silent:
		return false
	}
	if isOutage(e) {
		return true
	}
	return s.now.Sub(c.since) >= recheckTime && !mayOmit(c.report, e)
}

// mayOmit reports whether a site may leave out a condition that it still has. An older site reports one state at a time.
func mayOmit(m *adminv1.TreeMember, e *episode) bool {
	state := states.OfSite(m)
	hasError := state == states.Degraded || state == states.Conflict
	switch {
	case e.GetCause() == string(states.Behind): // it is a state, which an error replaces
		isSame := func(p problem.Problem) bool { return p.Cause == e.GetCause() }
		hiddenByError := hasError && m.GetLag() > 0
		hiddenByGroup := m != nil && slices.ContainsFunc(problem.OfSite(m, "", nil), isSame)
		return hiddenByError || hiddenByGroup
	case m.GetAllTroubles():
		return false
	case e.GetState() == "": // a warning is a condition, unless it comes from a measurement
		return problem.KindOf(e.GetCause()).Severity == problem.Warning
	case state == states.Syncing:
		return e.GetCause() == cause.Drift || e.GetCause() == cause.NewerThanBackup
	}
	return hasError
}

// changedLately reports whether the answers above may change without a new report.
func (s *sight) changedLately() bool {
	for _, c := range s.subjects {
		if s.now.Sub(later(c.since, c.hidden)) < reconnectTime {
			return true
		}
	}
	return s.subjects == nil
}
