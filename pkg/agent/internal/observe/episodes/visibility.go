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

// update notes which groups and sites of the tree answer now.
func (v *visibility) update(tree *adminv1.TreeResponse, problems []problem.Problem, now time.Time) {
	outages := problem.Outages(problems)
	next := make(map[subject]contact, len(v.subjects))

	// note computes the new contact of one subject from its previous contact.
	note := func(key subject, silent bool, report *adminv1.TreeMember, lastContact *timestamppb.Timestamp) {
		c, known := v.subjects[key]
		clockWentBack := now.Before(later(c.since, c.hiddenAt))
		if !known || c.isSilent != silent || clockWentBack {
			c = contact{isSilent: silent, since: now}
		}

		_, behindOutage := outages[key.group]
		switch {
		case !silent:
			// A subject that answers is not hidden.
		case behindOutage:
			c.hiddenAt = now
		case v.isSinceLastUpdate(lastContact.AsTime(), now):
			// The subject connected and fell silent again between two updates, so it had a way to report.
			c.hiddenAt = time.Time{}
		case !known && key.group != v.ownGroup:
			// The subject may not have had the time yet to connect to this leader.
			c.hiddenAt = now
		}

		c.report = report
		next[key] = c
	}

	// A group is silent if neither the group nor any of its members answers.
	for _, g := range tree.Groups {
		allSilent := !g.Answers
		for _, m := range g.Members {
			silent := states.Site(m.State).IsSilent()
			allSilent = allSilent && silent
			note(subject{g.Group, m.Site}, silent, m, m.LastContact)
		}
		note(subject{group: g.Group}, allSilent, nil /* report */, g.LastContact)
	}

	v.updatedAt = now
	v.subjects = next
}

// isSinceLastUpdate reports whether t is between the previous update and now.
func (v *visibility) isSinceLastUpdate(t, now time.Time) bool {
	return v.subjects != nil && t.After(v.updatedAt) && !t.After(now)
}

// isCredible reports whether a listed problem is real, and does not only mean that a report has not arrived
// yet. An outage is credible once its subject has had reconnectTime in which it could have reported.
func (v *visibility) isCredible(e *episode) bool {
	if e.GetCause() == cause.Unheard {
		return false
	}
	return !isOutage(e) || v.updatedAt.Sub(v.subjects[subjectOf(e)].hiddenAt) >= reconnectTime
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
		// A site that is still behind may be missing from the list in two cases. Either an error state has
		// replaced the state "behind". Or the site's report still has the problem, but the list leaves it out
		// because the group has a problem of its own.
		replacedByError := hasError && member.GetLag() > 0
		omittedForGroup := member != nil && reportsCause(member, e.GetCause())
		return replacedByError || omittedForGroup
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
	return hasError
}

// reportsCause reports whether a site's report, taken alone, leads to a problem with the given cause.
func reportsCause(member *adminv1.TreeMember, wanted string) bool {
	problems := problem.OfSite(member, "" /* group */, nil /* now */)
	return slices.ContainsFunc(problems, func(p problem.Problem) bool { return p.Cause == wanted })
}

// hasChangedLately reports whether the contact with any subject has changed so recently that isCredible or
// wouldBeListed may change their results without a new report. It is also true before the first update.
func (v *visibility) hasChangedLately() bool {
	for _, c := range v.subjects {
		if v.updatedAt.Sub(later(c.since, c.hiddenAt)) < reconnectTime {
			return true
		}
	}
	return v.subjects == nil
}
