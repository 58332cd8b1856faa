package problem

import (
	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/rules/notice"
	"github.com/fanout-io/fanout/internal/text/sentence"
)

// addGroups adds the problems of all groups and their sites. It leaves out problems that are only effects of
// other problems. For example, if hq/gd is down, the list gets one problem for it, and the groups below it are
// only marked as affected. It relies on the order of the tree, in which parents come before their children.
//
// A site is silent if there is no contact with it, and a group is down if all its sites are silent. A condition
// is a fact that a site or a group reports about itself. The API calls it a Trouble.
func (l *list) addGroups() {
	// List may have added a problem for each ref with a conflict or a waiting deletion. The conditions of the
	// sites would then only repeat these problems. Look this up now, because the loop adds to l.hasCause.
	isListedPerRef := map[string]bool{
		cause.Conflict:      l.hasCause[cause.Conflict],
		cause.DeletionWaits: l.hasCause[cause.DeletionWaits],
	}

	// Both maps contain indexes into l.problems.
	outages := map[string]int{}           // for each group that is down, the problem that explains it
	sharedExpiries := map[expiryKey]int{} // for each signing key or CA that expires, its problem

	for _, g := range l.Tree.GetGroups() {
		// A suspended headquarters does not serve its groups, for example during a restore. The suspension
		// explains all problems of g, so g is only marked as affected.
		if l.attributeToSuspension(g) {
			continue
		}

		hasOutage := l.addOutage(g, outages)
		for _, s := range g.Members {
			for _, p := range OfSite(s, g.Group, l.now) {
				if isListedPerRef[p.Cause] {
					continue
				}
				if hasOutage && p.isSilence() {
					continue // the one problem of the outage stands for all silent sites
				}
				l.addSiteProblem(g, s, p)
			}
			l.addSharedExpiries(g, s, sharedExpiries)
		}

		if !hasOutage && HasOwnProblem(g) {
			l.addGroupProblems(g)
		}
	}

	// The outage of groups that are allowed to be offline is only advice.
	l.downgradeAllowedOutages(outages)
	l.downgradeAllowedStarts()
}

// addSiteProblem adds the problem p of the site s, which is a member of g. It leaves p out if another problem
// of the site or the group explains p. If p concerns the whole group, p is added as a problem of the group.
func (l *list) addSiteProblem(g *group, s *site, p Problem) {
	groupHasCondition := len(g.Troubles) > 0
	switch {
	case p.Cause == string(states.Behind) && groupHasCondition:
		// Leave p out: the site is behind only because the whole group gets no records.
	case p.Cause == cause.RefusedByCatalog && Condition(s, cause.PolicyLost) != nil:
		// Leave p out: the site's push is refused only because the policy is lost, which is listed by itself.
	case isSuspension(p) || p.Cause == cause.PolicyLost:
		// All members report this problem. Remove the site from the subject, so that add lists it only once.
		p.Subject.Site = ""
		l.add(p)
	case p.Cause == cause.Unheard && IsAwaited(s):
		// The site may well be healthy, so list only that the new leader still waits for reports.
		l.add(awaitedReportsProblem(g.Group, s))
	case p.Cause == cause.SubscriptionWaits:
		l.add(subscriptionAsDecision(p))
	default:
		l.add(p)
	}
}

// addGroupProblems adds a problem for each condition of the group as a whole. If the group reports no
// condition, it derives one problem from the group's state instead. That happens with a leader of an older
// version.
func (l *list) addGroupProblems(g *group) {
	if len(g.Troubles) == 0 {
		l.add(groupStateProblem(g))
	}

	for _, t := range g.Troubles {
		p := conditionProblem(t)
		p.Subject.Group = g.Group
		if p.Cause == cause.NoParent {
			p.Since = timeOrNil(g.DetachedSince)
			p.Fix = FixDetached(g.Group)
		}
		l.add(p)
	}
}

// addSharedExpiries adds a problem if the CA or the signing key that the site s uses has expired or expires
// soon. Many sites use the same CA and key, so each expiry is listed once, and further groups are only marked
// as affected. sharedExpiries holds the indexes of the problems that were added so far.
func (l *list) addSharedExpiries(g *group, s *site, sharedExpiries map[expiryKey]int) {
	// A silent site may have missed the renewal, so its last report does not count.
	if states.OfSite(s).IsSilent() {
		return
	}

	for _, p := range reportedExpiryProblems(s, l.now, notice.Authority, notice.SigningKey) {
		p.Subject.Group = g.Group
		key := expiryKey{cause: p.Cause, expiresAt: p.expiresAt.Unix()}
		i, listed := sharedExpiries[key]
		if !listed {
			// If the sites of one group report different times, the group's problem shows the earliest.
			i = l.addEarliest(p)
			sharedExpiries[key] = i
		}
		l.markAffected(i, g.Group)
	}
}

// expiryKey identifies the expiry of a signing key or a CA, which several sites report.
type expiryKey struct {
	cause     string
	expiresAt int64 // Unix time in seconds
}

// groupStateProblem returns the problem that the state of a group implies, for example that the group is
// unreachable or has no parent.
func groupStateProblem(g *group) Problem {
	p := Problem{
		Cause:   causeOfState(g),
		Subject: Subject{Group: g.Group},
		State:   g.State,
		Summary: sentence.Quote(g.Reason),
	}

	switch {
	case p.Cause == cause.Unreachable:
		p.Since = timeOrNil(g.LastContact)
		p.Fix = FixUnreachable(g.Group)
	case g.DetachedSince != nil:
		p.Cause = cause.NoParent
		p.Since = timeOrNil(g.DetachedSince)
		p.Fix = FixDetached(g.Group)
	}
	return p
}

// FixUnreachable returns the fix for a group that does not answer.
func FixUnreachable(group string) *sentence.Sentence {
	return sentence.New("fix-group-unreachable", "start the agents of %s, or fix the network from them to the group above", group)
}

// FixDetached returns the fix for a group that is not attached to a parent.
func FixDetached(group string) *sentence.Sentence {
	return sentence.New("fix-parent-missing", "check the agents of %s, and the network from %s to them",
		grouppath.Parent(group), group)
}

// subscriptionAsDecision takes a site's problem with the cause SubscriptionWaits, and turns it into a Decision
// about the whole group. So it is listed once, and not for each site.
func subscriptionAsDecision(p Problem) Problem {
	return Problem{
		Cause:    p.Cause,
		Severity: Decision,
		Subject:  Subject{Group: p.Subject.Group},
		Since:    p.Since,
		Summary:  sentence.Quote("the changed subscription waits for approval, which apply --allow-removals gives to Group documents"),
		Command:  "fanoutctl deletions list --group " + p.Subject.Group,
	}
}
