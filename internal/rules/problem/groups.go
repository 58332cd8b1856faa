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

// addGroups adds the problems of groups and sites, without those that are only effects of others.
func (l *list) addGroups(f Facts) {
	listedByRef := map[string]bool{cause.Conflict: l.causes[cause.Conflict], cause.Deletion: l.causes[cause.Deletion]}
	outages := map[string]int{} // for each group that hides those below it, the index of the problem to blame
	shared := map[ending]int{}  // the index of each key or authority that ends
	for _, g := range f.Groups {
		if l.blameSuspension(g) {
			continue
		}
		silenceExplained := l.addOutage(f, g, outages)
		stateExplained := silenceExplained || goesWell(g.State, g.LagSeconds)
		for _, s := range g.Sites {
			for _, p := range s.Problems(g.Path, f.Now) {
				stateExplained = stateExplained || p.State != ""
				switch {
				case listedByRef[p.Cause], silenceExplained && p.isSilence(): // only an effect
				case p.Cause == cause.RefusedByCatalog && s.lacksPolicy(): // a push that waits for that policy
				case isSuspension(p) || p.Cause == cause.PolicyLost: // all members report it
					p.Subject.Site = ""
					l.add(p)
				case p.Cause == cause.Unheard && s.IsAwaited():
					l.add(awaitedBy(g.Path, s))
				default:
					l.add(asDecision(p))
				}
			}
			for _, p := range s.sharedProblems(g.Path, f.Now) {
				key := ending{p.Cause, p.end.Unix()}
				if _, listed := shared[key]; !listed {
					shared[key] = l.addEarliest(p)
				}
				l.affect(shared[key], g.Path)
			}
		}
		if !stateExplained {
			l.add(g.stateProblem())
		}
	}
}

// ending identifies a key or an authority that several sites report.
type ending struct {
	cause string
	end   int64
}

// sameOutage is how much earlier than its parent a group may have fallen silent, and still count as hidden by it.
const sameOutage = 5 * time.Minute

// addOutage finds the one problem that explains why the sites of a group are silent, and reports whether there is one.
// Reports travel through the parent, so nothing is known of the groups below one that is down.
func (l *list) addOutage(f Facts, g Group, outages map[string]int) bool {
	if f.NoRoot != "" && g.Top {
		outages[g.Path] = l.add(Problem{Cause: cause.NoRoot, Severity: Error, Subject: Subject{Group: g.Path},
			State: string(g.State), Summary: sentence.Quote(f.NoRoot), Command: "fanoutctl doctor"})
		return true
	}
	if !g.IsDown() {
		return false
	}
	parent := cmp.Or(g.Parent, grouppath.Parent(g.Path))
	if i, hidden := outages[parent]; hidden {
		began := l.all[i].Since
		wasDownBefore := began != nil && g.LastContact != nil && began.Sub(*g.LastContact) > sameOutage
		if !wasDownBefore {
			outages[g.Path] = i
			l.affect(i, g.Path)
			if g.NoFallback && l.all[i].Subject.Group == parent {
				l.all[i].suggestFallback()
			}
			return true
		}
	}
	if g.IsAwaited() {
		if g.Top {
			parent = g.Path
		}
		outages[g.Path] = l.add(awaitedBy(parent, g.Sites[0]))
		l.affect(outages[g.Path], g.Path)
		return true
	}
	p := g.Sites[0].stateProblem(g.Path)
	anyUnexplained := slices.ContainsFunc(g.Sites, Site.IsOnlySilent)
	if len(g.Sites) > 1 && anyUnexplained {
		p = g.stateProblem()
	}
	outages[g.Path] = l.add(p)
	return true
}

// SettingArg is the argument of a problem that names the key of a Group document that would have limited its effects.
const SettingArg = "setting"

// suggestFallback adds to the problem of an unreachable group how the groups below it could have stayed connected.
func (p *Problem) suggestFallback() {
	if p.Cause != cause.Unreachable || p.Args[SettingArg] != "" {
		return
	}
	p.Args = map[string]string{SettingArg: "fallback"}
	p.Fix = sentence.Join(p.Fix, sentence.New("fix-no-fallback",
		"with fallback: true in a Group document, the groups below bypass %s next time, "+
			"but that key reaches them only while they are connected", p.Subject.Group))
}

// IsAwaited reports whether a site has not reported to a new leader yet. It may well be healthy: the leader calls it
// unreachable only when it has had the time to report.
func (s Site) IsAwaited() bool { return s.State == states.SiteUnknown && s.Reason.Cause == "" }

// IsAwaited reports whether no site of the group has reported to a new leader yet.
func (g Group) IsAwaited() bool {
	return !slices.ContainsFunc(g.Sites, func(s Site) bool { return !s.IsAwaited() })
}

// awaitedBy returns the one problem of a group whose new leader lacks some reports, such as that of s. It blames none of
// those sites, but keeps the list from being empty while their state is not known.
func awaitedBy(group string, s Site) Problem {
	return Problem{Cause: cause.Unheard, Severity: Error, Subject: Subject{Group: group}, State: string(s.State),
		Summary: s.Reason.Summary, Command: "fanoutctl tree " + group}
}

// IsDown reports whether no site of the group answers.
func (g Group) IsDown() bool {
	answers := func(s Site) bool { return !s.State.Silent() }
	return !g.Answers && len(g.Sites) > 0 && !slices.ContainsFunc(g.Sites, answers)
}

// isSilence reports whether a site or a group does not answer, and no more is known.
func (p Problem) isSilence() bool { return p.Cause == cause.Unreachable || p.Cause == cause.Unheard }

// IsOnlySilent reports whether a site does not answer, and no more is known.
func (s Site) IsOnlySilent() bool { return s.stateProblem("").isSilence() }

func (g Group) stateProblem() Problem {
	p := Problem{Cause: causeOfState(g.State), Severity: Error, Subject: Subject{Group: g.Path},
		State: string(g.State), Summary: g.Reason}
	switch {
	case p.Cause == cause.Unreachable:
		p.Since = g.LastContact
		p.Fix = sentence.New("fix-group-unreachable",
			"start the agents of %s, or fix the network from them to the group above", g.Path)
	case g.DetachedSince != nil:
		p.Cause, p.Since = cause.NoParent, g.DetachedSince
		p.Fix = fixDetached(g.Path)
	}
	return p
}

func fixDetached(group string) *sentence.Sentence {
	return sentence.New("fix-parent-missing", "check the agents of %s, and the network from %s to them", grouppath.Parent(group), group)
}

// asDecision turns the state of a site whose subscription waits into one decision for its whole group. It returns other
// problems as they are.
func asDecision(p Problem) Problem {
	if p.Cause != cause.Subscription {
		return p
	}
	return Problem{Cause: p.Cause, Severity: Decision, Subject: Subject{Group: p.Subject.Group}, Since: p.Since,
		Summary: sentence.Quote("the changed subscription waits for approval, which apply --allow-removals gives to Group documents"),
		Command: "fanoutctl deletions list --group " + p.Subject.Group}
}
