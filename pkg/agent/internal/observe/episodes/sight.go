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
	isSilent bool
	since    time.Time // from when on it was silent, or was not
	// hiddenAt is the last time at which a silent subject had no way to report. It is zero if it has reported since.
	hiddenAt time.Time
	report   *adminv1.TreeMember // nil for a group
}

// visibility knows what the leader can see. The list of problems says nothing about the rest.
type visibility struct {
	ownGroup  string // the leader's group
	updatedAt time.Time
	subjects  map[subject]contact
}

func (s *visibility) update(tree *adminv1.TreeResponse, problems []problem.Problem, now time.Time) {
	outages := problem.Outages(problems)
	next := make(map[subject]contact, len(s.subjects))
	note := func(key subject, silent bool, report *adminv1.TreeMember, lastContact *timestamppb.Timestamp) {
		c, known := s.subjects[key]
		clockWentBack := now.Before(later(c.since, c.hiddenAt))
		if !known || c.isSilent != silent || clockWentBack {
			c = contact{isSilent: silent, since: now}
		}
		_, behindOutage := outages[key.group]
		switch {
		case !silent:
		case behindOutage:
			c.hiddenAt = now
		case s.isSinceLastUpdate(lastContact.AsTime(), now): // it came and went, so it had a way to report
			c.hiddenAt = time.Time{}
		case !known && key.group != s.ownGroup:
			c.hiddenAt = now
		}
		c.report = report
		next[key] = c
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
	s.updatedAt = now
	s.subjects = next
}

// isSinceLastUpdate reports whether a time is between the previous update and now.
func (s *visibility) isSinceLastUpdate(t, now time.Time) bool {
	return s.subjects != nil && t.After(s.updatedAt) && !t.After(now)
}

// isCredible reports whether a problem in the list is more than a report that has not arrived yet.
func (s *visibility) isCredible(e *episode) bool {
	if e.GetCause() == cause.Unheard {
		return false
	}
	return !isOutage(e) || s.updatedAt.Sub(s.subjects[subjectOf(e)].hiddenAt) >= reconnectTime
}

// wouldBeListed reports whether a problem would be in the list if it still existed.
func (s *visibility) wouldBeListed(e *episode) bool {
	c, exists := s.subjects[subjectOf(e)]
	switch {
	case !exists: // it was removed from the tree
		return true
	case c.isSilent:
		return false
	}
	if isOutage(e) {
		return true
	}
	return s.updatedAt.Sub(c.since) >= recheckTime && !mayOmit(c.report, e)
}

// mayOmit reports whether a site may leave out a condition that it still has. An older site reports one state at a time.
func mayOmit(member *adminv1.TreeMember, e *episode) bool {
	state := states.OfSite(member)
	hasError := state == states.Degraded || state == states.Conflict
	switch {
	case e.GetCause() == string(states.Behind): // it is a state, which an error replaces
		isSame := func(p problem.Problem) bool { return p.Cause == e.GetCause() }
		hiddenByError := hasError && member.GetLag() > 0
		hiddenByGroup := member != nil && slices.ContainsFunc(problem.OfSite(member, "", nil), isSame)
		return hiddenByError || hiddenByGroup
	case member.GetAllTroubles():
		return false
	case e.GetState() == "": // a warning is a condition, unless it comes from a measurement
		return problem.KindOf(e.GetCause()).Severity == problem.Warning
	case state == states.Syncing:
		return e.GetCause() == cause.Drift || e.GetCause() == cause.NewerThanBackup
	}
	return hasError
}

// hasChangedLately reports whether the answers above may change without a new report.
func (s *visibility) hasChangedLately() bool {
	for _, c := range s.subjects {
		if s.updatedAt.Sub(later(c.since, c.hiddenAt)) < reconnectTime {
			return true
		}
	}
	return s.subjects == nil
}
