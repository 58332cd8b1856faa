package episodes

import (
	"slices"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/domain/problem"
	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/states"
)

const (
	// reconnectTime is how long a group may need to reconnect to a parent that has returned, or that has a new
	// leader. The group may first have to notice that its old connection is dead.
	reconnectTime = time.Minute
	// recheckTime is how long a site that has returned may need to detect its problems again.
	recheckTime = 30 * time.Second
)

// subject is the group or the site that a problem is about. For a group, site is empty.
type subject struct{ group, site string }

func subjectOf(e *episode) subject { return subject{e.GetGroup(), e.GetSite()} }

// contact describes whether the leader receives reports from a subject.
type contact struct {
	// isSilent is true if the subject does not answer.
	isSilent bool
	// since is when isSilent got its current value.
	since time.Time
	// hiddenAt is the last time at which the subject had no way to report, for example because a group above it
	// was down. It is zero if the subject has reported since then.
	hiddenAt time.Time
	// report is the last report of a site. It is nil for a group.
	report *adminv1.TreeMember
}

// visibility tracks which groups and sites the leader can see. The list of problems is reliable only for those
// subjects, and can mislead in two ways:
//
//   - It lists a subject as unreachable, although the subject is only "hidden", which means that it has no way to
//     report: a group above it is down, or this leader has only just begun to watch it. isCredible decides
//     whether a listed problem is real.
//   - It lacks the problems of a site that can't report, although they are not solved. wouldBeListed decides
//     whether a problem that has left the list has ended.
type visibility struct {
	ownGroup  string    // the leader's group
	updatedAt time.Time // the time of the last call of update
	// subjects is nil before the first update.
	subjects map[subject]contact
}

// sighting is what the current tree says about one subject.
type sighting struct {
	subject     subject
	isSilent    bool
	lastContact time.Time
	// isBehindOutage is true if a group above the subject is down.
	isBehindOutage bool
	// report is the last report of a site. It is nil for a group.
	report *adminv1.TreeMember
}

// update notes which groups and sites of the tree answer now.
func (v *visibility) update(tree *adminv1.TreeResponse, problems []problem.Problem, now time.Time) {
	outages := problem.Outages(problems)
	next := make(map[subject]contact, len(v.subjects))
	for _, g := range tree.Groups {
		_, isBehindOutage := outages[g.Group]
		for _, s := range sightingsOf(g, isBehindOutage) {
			next[s.subject] = v.nextContact(s, now)
		}
	}

	v.updatedAt = now
	v.subjects = next
}

// sightingsOf returns a sighting for each member of a group, and one for the group itself.
func sightingsOf(g *adminv1.TreeGroup, isBehindOutage bool) []sighting {
	sightings := make([]sighting, 0, len(g.Members)+1)
	anyMemberAnswers := false
	for _, m := range g.Members {
		isSilent := states.Site(m.State).IsSilent()
		if !isSilent {
			anyMemberAnswers = true
		}
		sightings = append(sightings, sighting{
			subject:        subject{g.Group, m.Site},
			isSilent:       isSilent,
			lastContact:    m.LastContact.AsTime(),
			isBehindOutage: isBehindOutage,
			report:         m,
		})
	}

	return append(sightings, sighting{
		subject:        subject{group: g.Group},
		isSilent:       !g.Answers && !anyMemberAnswers,
		lastContact:    g.LastContact.AsTime(),
		isBehindOutage: isBehindOutage,
	})
}

// nextContact returns the contact with a subject that follows from its previous contact and a new sighting.
func (v *visibility) nextContact(s sighting, now time.Time) contact {
	c, known := v.subjects[s.subject]
	clockWentBack := now.Before(later(c.since, c.hiddenAt))
	if !known || c.isSilent != s.isSilent || clockWentBack {
		c = contact{isSilent: s.isSilent, since: now}
	}
	c.report = s.report
	if !s.isSilent {
		return c
	}

	// The subject is silent. Find out whether it had a way to report.
	switch {
	case s.isBehindOutage:
		c.hiddenAt = now
	case v.isSinceLastUpdate(s.lastContact, now):
		// It had one: it connected and fell silent again between two updates.
		c.hiddenAt = time.Time{}
	case !known && s.subject.group != v.ownGroup:
		// It may not have had the time yet to connect to this leader.
		c.hiddenAt = now
	}
	return c
}

// isSinceLastUpdate reports whether t is between the previous update and now.
func (v *visibility) isSinceLastUpdate(t, now time.Time) bool {
	return v.subjects != nil && t.After(v.updatedAt) && !t.After(now)
}

// isCredible reports whether a listed problem is real, and does not only mean that a report has not arrived
// yet. An outage is credible once its subject has had reconnectTime in which it could have reported.
func (v *visibility) isCredible(e *episode) bool {
	if e.GetCause() == cause.Unheard {
		return false // the subject's first report has not arrived yet
	}
	if !isOutage(e) {
		return true
	}
	hiddenAt := v.subjects[subjectOf(e)].hiddenAt
	return v.updatedAt.Sub(hiddenAt) >= reconnectTime
}

// wouldBeListed reports whether the problem of an episode would be in the list if it still existed. Only then
// does its absence from the list prove that it has ended.
func (v *visibility) wouldBeListed(e *episode) bool {
	c, exists := v.subjects[subjectOf(e)]
	switch {
	case !exists: // the subject was removed from the tree
		return true
	case c.isSilent:
		return false
	}

	// The subject answers, so an outage has ended. Any other problem has ended only if the subject has had
	// recheckTime to detect it again, and nothing else can keep it out of the list.
	if isOutage(e) {
		return true
	}
	return v.updatedAt.Sub(c.since) >= recheckTime && !mayBeUnlisted(c.report, e)
}

// mayBeUnlisted reports whether a site that answers may still have the problem of an episode, although the list
// lacks it. The usual reason is that a site with an older version reports only one state at a time. For example,
// an error then hides that the site is also behind.
//
// member is the site's last report, or nil if the episode is about a group.
func mayBeUnlisted(member *adminv1.TreeMember, e *episode) bool {
	state := states.OfSite(member)
	hasError := state == states.Degraded || state == states.Conflict

	switch {
	case e.GetCause() == string(states.Behind):
		if hasError && member.GetLag() > 0 {
			return true // the error state has replaced the state "behind"
		}
		// If the report still has the problem, the list has left it out because the group has a problem of its own.
		return member != nil && reportsCause(member, e.GetCause())
	case member.GetAllTroubles():
		return false // the site reports all of its conditions
	case e.GetState() == "":
		// The episode is not about a state of the site. Most warnings come from conditions, so assume that the
		// report may omit a warning, but no other problem.
		return problem.KindOf(e.GetCause()).Severity == problem.Warning
	case state == states.Syncing:
		// The state "syncing" can replace these two conditions.
		return e.GetCause() == cause.Drift || e.GetCause() == cause.NewerThanBackup
	}
	return hasError // an error state can replace any other state
}

// reportsCause reports whether a site's report, taken alone, leads to a problem with the given cause.
func reportsCause(member *adminv1.TreeMember, wanted string) bool {
	problems := problem.OfSite(member, "" /* group */, nil /* now */)
	return slices.ContainsFunc(problems, func(p problem.Problem) bool { return p.Cause == wanted })
}

// hasChangedLately reports whether the contact with any subject has changed so recently that isCredible or
// wouldBeListed may change their results without a new report. It is also true before the first update.
func (v *visibility) hasChangedLately() bool {
	if v.subjects == nil {
		return true
	}
	for _, c := range v.subjects {
		if v.updatedAt.Sub(later(c.since, c.hiddenAt)) < reconnectTime {
			return true
		}
	}
	return false
}
