package problem

import (
	"cmp"
	"slices"
	"time"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/text/sentence"
)

// An outage is a problem that explains why all sites of a group are silent, which means that there is no contact with
// them. Each outage is listed once, for the highest group that it hits. For example, if hq/gd is down, nothing is
// heard of hq/gd/sz either. The list then has one problem for hq/gd, which names hq/gd/sz as affected.

// sameOutageTolerance is how much earlier than its parent a group may have become silent, and still count as a
// part of the parent's outage.
const sameOutageTolerance = 5 * time.Minute

// addOutage makes sure that the outage of g is listed, and reports whether g has one. outages maps each group
// that is down to the index of its outage in l.problems. addOutage adds g to this map, and expects that it was
// called for the groups above g before.
func (l *list) addOutage(g *group, outages map[string]int) (hasOutage bool) {
	parent := l.parentInTree(g)

	// Only a leader has the reports of the whole subtree. So a top group without a leader explains all silence.
	isTopGroup := parent == ""
	whyNoLeader := l.Tree.GetNoRoot() // empty if a leader has answered
	if isTopGroup && whyNoLeader != "" {
		outages[g.Group] = l.add(Problem{
			Cause:   cause.NoLeader,
			Subject: Subject{Group: g.Group},
			State:   g.State,
			Summary: sentence.Quote(whyNoLeader),
		})
		return true
	}

	if !IsDown(g) {
		return false
	}

	parentOutage, isParentDown := outages[parent]
	switch {
	case isParentDown && !wasDownBefore(g, l.problems[parentOutage].Since):
		// Reports travel through the parent, so its outage hides g too.
		l.extendOutage(parentOutage, g, parent)
		outages[g.Group] = parentOutage
	case areAllAwaited(g.Members):
		// After an election, g may be healthy although it has not reported to the new leader yet. That is the
		// leader of the parent, or of g itself if g is the top group.
		groupWithNewLeader := cmp.Or(parent, g.Group)
		i := l.add(awaitedReportsProblem(groupWithNewLeader, g.Members[0]))
		l.markAffected(i, g.Group)
		outages[g.Group] = i
	default:
		outages[g.Group] = l.add(ownOutageProblem(g))
	}
	return true
}

// extendOutage marks g as affected by the outage at index i, which has hit its parent.
func (l *list) extendOutage(i int, g *group, parent string) {
	l.markAffected(i, g.Group)

	// With the setting "fallback", g could have connected to the group above its parent. That would have helped
	// only if the outage begins at the parent.
	outage := &l.problems[i]
	if g.NoFallback && outage.Subject.Group == parent {
		outage.suggestFallback()
	}
}

// wasDownBefore reports whether g became silent clearly before an outage began. It returns false if either time
// is unknown.
func wasDownBefore(g *group, outageStart *time.Time) bool {
	if outageStart == nil || g.LastContact == nil {
		return false
	}
	return outageStart.Sub(g.LastContact.AsTime()) > sameOutageTolerance
}

// areAllAwaited reports whether a new leader still waits for the first report of each of the sites.
func areAllAwaited(sites []*site) bool {
	for _, s := range sites {
		if !IsAwaited(s) {
			return false
		}
	}
	return true
}

// ownOutageProblem returns the problem for an outage that begins at g, which must have a member. The problem of
// the first member stands for the outage if g has no other member, or if the reasons for all members' silence
// are known. Otherwise the subject is the group.
func ownOutageProblem(g *group) Problem {
	if len(g.Members) > 1 && slices.ContainsFunc(g.Members, IsOnlySilent) {
		return groupStateProblem(g)
	}
	return siteStateProblem(g.Members[0], g.Group)
}

// downgradeAllowedOutages lowers the severity of an outage to Advice if the setting maxOffline allows all of its
// groups to be offline. outages is the map that addOutage has filled.
func (l *list) downgradeAllowedOutages(outages map[string]int) {
	groupsByOutage := map[int][]*group{}
	for _, g := range l.Tree.GetGroups() {
		if i, isDown := outages[g.Group]; isDown {
			groupsByOutage[i] = append(groupsByOutage[i], g)
		}
	}

	for i, groups := range groupsByOutage {
		p := &l.problems[i]
		until, allowed := mayBeOfflineUntil(groups)
		if p.Cause != cause.Unreachable || !allowed {
			continue
		}

		p.Severity = Advice
		p.Fix = nil
		p.Args = nil
		p.Summary = sentence.New("may-be-offline", "it may be offline until %s", until.Format(time.DateTime+"Z"))
	}
}

// startTolerance is how long the agent of a group that may be offline can take to start without being an error.
const startTolerance = time.Minute

// IsStarting reports whether an agent of a group has just started. The group's own new leader then waits for its
// first report, or the report says nothing else. It reports false for a start that takes longer than startTolerance.
func IsStarting(g *group, now time.Time) bool {
	// The group's report follows those of its sites, so it may still repeat that a site is starting.
	if g.Answers && causeOfState(g) == cause.Unheard && HasOwnProblem(g) {
		return true
	}

	return slices.ContainsFunc(g.Members, func(s *site) bool {
		if IsAwaited(s) {
			return g.Answers // The leader marks the site as unreachable if the report does not come.
		}

		// The time comes from the site's clock, which may be ahead.
		isRecent := now.Sub(s.GetSince().AsTime()).Abs() < startTolerance
		return states.Site(s.State) == states.SiteUnknown && exactCause(s.Trouble) == cause.Unheard && isRecent
	})
}

// downgradeAllowedStarts lowers the severity of the missing reports of a starting group to Advice, if the setting
// maxOffline allows that group to be offline.
func (l *list) downgradeAllowedStarts() {
	for _, g := range l.Tree.GetGroups() {
		if g.MayBeOfflineUntil == nil || l.now == nil || !IsStarting(g, *l.now) {
			continue
		}

		for i, p := range l.problems {
			if p.Cause == cause.Unheard && p.Subject.Group == g.Group {
				l.problems[i].Severity = Advice
			}
		}
	}
}

// mayBeOfflineUntil reports whether all groups are allowed to be offline, and when that ends for the first one.
func mayBeOfflineUntil(groups []*group) (until time.Time, allowed bool) {
	for i, g := range groups {
		if g.MayBeOfflineUntil == nil {
			return time.Time{}, false
		}
		if end := g.MayBeOfflineUntil.AsTime(); i == 0 || end.Before(until) {
			until = end
		}
	}
	return until, true
}

// parentInTree returns the path of the nearest group above g that is in the tree, which is the group through
// which g reports. It returns "" for the top group. It may have to go up several levels, because a path can
// contain a level at which no group exists.
func (l *list) parentInTree(g *group) string {
	path := cmp.Or(g.Parent, grouppath.Parent(g.Group))
	for path != "" && !l.isInTree(path) {
		path = grouppath.Parent(path)
	}
	return path
}

// isInTree reports whether the tree has a group with the given path.
func (l *list) isInTree(path string) bool {
	return slices.ContainsFunc(l.Tree.GetGroups(), func(g *group) bool { return g.Group == path })
}

// Outages maps each group that can't report because of an outage above it to that outage. problems is the
// result of List.
func Outages(problems []Problem) map[string]Problem {
	outages := map[string]Problem{}
	for _, p := range problems {
		if IsOutage(p.Cause, p.State) {
			for _, group := range p.Affected {
				outages[group] = p
			}
		}
	}
	return outages
}

// IsOutage reports whether a problem with this cause and state means that its site or group is down. A site
// that has not yet reported to a new leader does not count as down.
func IsOutage(exactCause, state string) bool {
	return state != "" && states.Site(state).IsSilent() && exactCause != cause.Unheard
}

// SettingArg is a key of Problem.Args. Its value names the setting of a Group document that would have limited
// the effects of the problem.
const SettingArg = "setting"

// suggestFallback extends the fix for an unreachable group with a hint: the groups below it could have stayed
// connected by bypassing it. It adds the hint only once, and ignores other problems.
func (p *Problem) suggestFallback() {
	hasHint := p.Args[SettingArg] != ""
	if p.Cause != cause.Unreachable || hasHint {
		return
	}
	p.Args = map[string]string{SettingArg: "fallback"}
	p.Fix = sentence.Join(p.Fix, sentence.New("fix-no-fallback",
		"with fallback: true in a Group document, the groups below bypass %s next time, "+
			"but that key reaches them only while they are connected", p.Subject.Group))
}

// IsAwaited reports whether a newly elected leader still waits for the first report of a site: the site's
// state is unknown, and it has no condition. Such a site may well be healthy. The leader marks it as
// unreachable only after it has had enough time to report.
func IsAwaited(s *site) bool {
	return states.Site(s.State) == states.SiteUnknown && exactCause(s.Trouble) == ""
}

// awaitedReportsProblem returns the problem of a group whose new leader still waits for the reports of some
// sites. s is one of these sites, and provides the state and the summary.
//
// The subject is the group, because the sites are not at fault. The problem exists so that the list is not
// empty while their state is unknown.
func awaitedReportsProblem(group string, s *site) Problem {
	return Problem{
		Cause:   cause.Unheard,
		Subject: Subject{Group: group},
		State:   s.State,
		Summary: siteStateProblem(s, group).Summary,
		Command: "fanoutctl tree " + group,
	}
}

// IsDown reports whether a group has sites, and none of them answers.
func IsDown(g *group) bool {
	leaderAnswers := g.Answers
	if leaderAnswers || len(g.Members) == 0 {
		return false
	}

	for _, s := range g.Members {
		if !states.OfSite(s).IsSilent() {
			return false
		}
	}
	return true
}

// isSilence reports whether the problem is only that a site or a group does not answer, without a known
// reason.
func (p Problem) isSilence() bool { return p.Cause == cause.Unreachable || p.Cause == cause.Unheard }

// IsOnlySilent reports whether a site does not answer, and the reason for that is unknown. Only the cause of
// the problem matters here, so it passes no group.
func IsOnlySilent(s *site) bool { return siteStateProblem(s, "" /* group */).isSilence() }
