package problem

import (
	"cmp"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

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

// addOutage adds the one problem that explains why all sites of g are silent, or marks g as affected if that
// problem is already listed. It reports whether there is such a problem. The cases are, in this order:
//
//  1. g is the top group, and has no leader.
//  2. g is not down, so there is no outage.
//  3. g is a part of its parent's outage.
//  4. A new leader still waits for the first reports of all sites of g.
//  5. g has an outage of its own.
//
// Reports travel through the parent, so a group that is down hides all groups below it. outages maps each
// group that is down to the index of the problem that explains it, and addOutage adds g to this map.
func (l *list) addOutage(g *group, outages map[string]int) (silenceExplained bool) {
	// Case 1: only a leader has the reports of the whole subtree, so a top group without a leader explains all
	// silence. NoRoot is the reason why there is no leader. It is empty if a leader has answered.
	if reason := l.Tree.GetNoRoot(); reason != "" && l.parentInTree(g) == "" {
		outages[g.Group] = l.add(Problem{
			Cause:   cause.NoLeader,
			Subject: Subject{Group: g.Group},
			State:   g.State,
			Summary: sentence.Quote(reason),
		})
		return true
	}

	// Case 2: there is no outage.
	if !IsDown(g) {
		return false
	}

	// Case 3: the outage of the parent explains the silence, unless g was down before that outage began.
	parent := l.parentInTree(g)
	if i, isParentDown := outages[parent]; isParentDown && !wasDownBefore(g, l.problems[i].Since) {
		outages[g.Group] = i
		l.markAffected(i, g.Group)
		// NoFallback means that g could have bypassed its parent if a setting had allowed that. So suggest
		// the setting.
		if g.NoFallback && l.problems[i].Subject.Group == parent {
			l.problems[i].suggestFallback()
		}
		return true
	}

	// Case 4: after an election, g may be healthy although it has not reported to the new leader yet.
	if areAllAwaited(g.Members) {
		waitingGroup := cmp.Or(parent, g.Group)
		outages[g.Group] = l.add(awaitedReportsProblem(waitingGroup, g.Members[0]))
		l.markAffected(outages[g.Group], g.Group)
		return true
	}

	// Case 5: g has an outage of its own.
	outages[g.Group] = l.add(ownOutageProblem(g))
	return true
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

// ownOutageProblem returns the problem that stands for the outage of g, which must have a member. Its subject is
// the group if one of several members is silent for an unknown reason, and otherwise the first member.
func ownOutageProblem(g *group) Problem {
	if len(g.Members) > 1 && slices.ContainsFunc(g.Members, IsOnlySilent) {
		return groupStateProblem(g)
	}
	return siteStateProblem(g.Members[0], g.Group)
}

// downgradeAllowedOutages lowers the severity of an outage to Advice if the setting maxOffline allows all of its
// groups to be offline. outages is the map that addOutage has filled.
func (l *list) downgradeAllowedOutages(outages map[string]int) {
	// Collect, by the index of the problem, until when each of its groups may be offline. The time is nil for
	// a group that may not be offline.
	deadlinesByProblem := map[int][]*timestamppb.Timestamp{}
	for _, g := range l.Tree.GetGroups() {
		if i, isDown := outages[g.Group]; isDown {
			deadlinesByProblem[i] = append(deadlinesByProblem[i], g.MayBeOfflineUntil)
		}
	}

	for i, deadlines := range deadlinesByProblem {
		p := &l.problems[i]
		if p.Cause != cause.Unreachable || slices.Contains(deadlines, nil) {
			continue
		}

		until := slices.MinFunc(deadlines, func(a, b *timestamppb.Timestamp) int {
			return a.AsTime().Compare(b.AsTime())
		})
		p.Severity = Advice
		p.Fix = nil
		p.Args = nil
		p.Summary = sentence.New("may-be-offline", "it may be offline until %s", until.AsTime().Format(time.DateTime+"Z"))
	}
}

// parentInTree returns the path of the nearest group above g that is in the tree, which is the group through
// which g reports. It returns "" for the top group. It may have to go up several levels, because a path can
// contain a level at which no group exists.
func (l *list) parentInTree(g *group) string {
	path := cmp.Or(g.Parent, grouppath.Parent(g.Group))
	for path != "" && len(l.filterInTree([]string{path})) == 0 {
		path = grouppath.Parent(path)
	}
	return path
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
// connected through a fallback parent. It adds the hint only once, and ignores other problems.
func (p *Problem) suggestFallback() {
	if p.Cause != cause.Unreachable || p.Args[SettingArg] != "" {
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

// IsDown reports whether a group has sites, and none of them answers. g.Answers means that the group's leader
// can be reached.
func IsDown(g *group) bool {
	answers := func(s *site) bool { return !states.OfSite(s).IsSilent() }
	return !g.Answers && len(g.Members) > 0 && !slices.ContainsFunc(g.Members, answers)
}

// isSilence reports whether the problem is only that a site or a group does not answer, without a known
// reason.
func (p Problem) isSilence() bool { return p.Cause == cause.Unreachable || p.Cause == cause.Unheard }

// IsOnlySilent reports whether a site does not answer, and the reason for that is unknown. Only the cause of
// the problem matters here, so it passes no group.
func IsOnlySilent(s *site) bool { return siteStateProblem(s, "" /* group */).isSilence() }
