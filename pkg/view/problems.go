package view

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// The files problems*.go decide what needs attention. Sites report facts, and ProblemsOf turns them into a list.
// Commands, the web page and the metrics only present that list, and leaders store its history. The program that
// presents the list computes it, so it is also right for agents of older versions.

// Problem is something that needs attention.
type Problem struct {
	// ID is made of the cause and the subject. It stays the same while the problem lasts, whatever its texts or its
	// severity become.
	ID string `json:"id"`
	// Cause is a word of docs/reference/causes.md. Args are the values in the texts, for translations.
	Cause    string            `json:"cause"`
	Args     map[string]string `json:"args,omitempty"`
	Severity Severity          `json:"severity"`
	Subject  Subject           `json:"subject"`
	// State is set if the problem is the state of a site or a group, or the phase of a rollout. Summary is then the
	// reason that an agent has reported, and may be empty.
	State string `json:"state,omitempty"`
	// Since is the start; absent if it is not known.
	Since   *time.Time `json:"since,omitempty"`
	Summary string     `json:"summary"`
	// Fix is the fix in words, and Command the command to run next. Each may be empty.
	Fix     string `json:"fix,omitempty"`
	Command string `json:"command,omitempty"`
	// Manual is the place of the cause in the manual.
	Manual string `json:"manual"`
	// Affected are the other groups that suffer from the problem. They get no problem of their own for it.
	Affected []string `json:"affected,omitempty"`
	// Sentences are Summary and Fix for translations. A summary without one is translated by Cause and Args.
	Sentences Sentences `json:"sentences,omitzero"`
}

func (p *Problem) setSummary(summary *sentence.Sentence) {
	p.Summary, p.Sentences.Summary = summary.GetText(), convertSentence(summary)
}

func (p *Problem) setFix(fix *sentence.Sentence) {
	p.Fix, p.Sentences.Fix = fix.GetText(), convertSentence(fix)
}

// Subject is what has a problem: a group, a site of a group, a ref or a rollout. If it is empty, it is the whole fabric.
type Subject struct {
	Group   string `json:"group,omitempty"`
	Site    string `json:"site,omitempty"`
	Ref     string `json:"ref,omitempty"`
	Rollout string `json:"rollout,omitempty"`
}

func (s Subject) name() string { return cmp.Or(s.Site, s.Group, s.Ref, s.Rollout) }

// Severity is how urgent a problem is.
type Severity string

// The severities.
const (
	SeverityError    Severity = "error"    // something fails now
	SeverityWarning  Severity = "warning"  // something will fail soon
	SeverityDecision Severity = "decision" // something waits for a person
	SeverityAdvice   Severity = "advice"   // there is time, so it changes no exit code
)

// These causes come from agents, and have rules here.
const (
	causeDeletion     = "deletion-waits"
	causeSubscription = "subscription-waits"
	causeConflict     = "conflict"
	causeUnreachable  = "unreachable"
	causeUnheard      = "not-heard-of"
	causeNoParent     = "no-parent"
)

// causePrivateOpen is the one problem that is about its Affected groups alone.
const causePrivateOpen = "private-open"

// ProblemsOf lists what needs attention. All arguments but the tree may be empty.
func ProblemsOf(t Tree, rollouts Rollouts, conflicts Conflicts, deletions Deletions) []Problem {
	l := problemList{all: []Problem{}, index: map[string]int{}, causes: map[string]bool{}}
	for _, r := range rollouts.Rollouts {
		l.addRollout(t, r)
	}
	for _, c := range conflicts.Conflicts {
		l.add(Problem{Cause: causeConflict, Severity: SeverityDecision, Subject: Subject{Ref: c.Ref}, Since: c.NotedAt,
			Summary: "two pushes to the same tag conflict", Command: "fanoutctl conflicts"})
	}
	for _, d := range deletions.Deletions {
		if d.State == "held" {
			l.add(Problem{Cause: causeDeletion, Severity: SeverityDecision, Subject: Subject{Ref: d.Ref}, Since: d.NotedAt,
				Summary: "the deletion waits for approval", Command: "fanoutctl deletions list"})
		}
	}
	l.addGroups(t)
	if c := t.CutOff; c != nil && !l.causes[causeNoParent] {
		p := Problem{Cause: causeNoParent, Severity: SeverityError, Subject: Subject{Group: c.Group}, Since: c.Since,
			Summary: "not attached to a parent", Command: "fanoutctl doctor"}
		p.setFix(fixDetached(c.Group))
		l.add(p)
	}
	if t.AccessOpenSince != nil {
		l.add(Problem{Cause: "access-open", Severity: SeverityDecision, Since: t.AccessOpenSince,
			Summary: "no roles apply, so everybody may do everything", Command: "fanoutctl apply -f FILE"})
	}
	for _, g := range t.Groups {
		l.addMixedProjects(g)
		l.addLostTags(g)
	}
	l.addOpenProjects(t)
	return l.all
}

// maxNamedProjects bounds the projects in a summary. The groups of a Tree have all of them.
const maxNamedProjects = 10

// addOpenProjects adds one problem for all private projects that are open somewhere. It is only advice, since a tree that
// follows the manual has it, and an upgrade must not change the exit code of status.
func (l *problemList) addOpenProjects(t Tree) {
	var projects, groups []string
	var byHand, bySettings *sentence.Sentence
	for _, g := range t.Groups {
		if len(g.OpenProjects) == 0 {
			continue
		}
		projects, groups = append(projects, g.OpenProjects...), append(groups, g.Group)
		hasEmbedded := slices.ContainsFunc(g.Members, func(m Member) bool { return m.RegistryType == "embedded" })
		if parentPath(g.Group) == "" && !hasEmbedded { // no agent changes a project of headquarters
			byHand = sentence.New("fix-private-open-headquarters", "make %s private in each Harbor of headquarters",
				sentence.List(g.OpenProjects, maxNamedProjects))
			continue
		}
		bySettings = sentence.New("fix-private-open", "create a pull account, and set pull: {private: login} in a Group document; "+
			"at a Harbor below headquarters, also run fanoutctl harbor setup --follow-private; "+
			"if this is meant, set pull: {private: open}")
	}
	if len(groups) == 0 {
		return
	}
	slices.Sort(projects)
	named := phrase.List(slices.Compact(projects), maxNamedProjects)
	p := Problem{Cause: causePrivateOpen, Severity: SeverityAdvice, Affected: groups, Args: map[string]string{"projects": named},
		Summary: "private projects can be pulled without a login: " + named}
	p.setFix(sentence.Join(byHand, bySettings))
	l.add(p)
}

// Problems is ProblemsOf for the sites and groups alone.
func (t Tree) Problems() []Problem { return ProblemsOf(t, Rollouts{}, Conflicts{}, Deletions{}) }

// problemList has each problem once.
type problemList struct {
	all    []Problem
	index  map[string]int // by ID
	causes map[string]bool
}

// add adds a problem unless the list has it, and returns its index.
func (l *problemList) add(p Problem) int {
	s := p.Subject
	p.Manual = "docs/reference/causes.md#" + p.Cause
	p.ID = nonEmptyJoin(nonEmptyJoin(p.Cause, ":", cmp.Or(s.Group, s.Ref, s.Rollout)), ":", s.Site)
	if _, listed := l.index[p.ID]; !listed {
		l.index[p.ID], l.causes[p.Cause] = len(l.all), true
		l.all = append(l.all, p)
	}
	return l.index[p.ID]
}

// addEarliest is add for something that ends. If the members of a group have different ends, the earliest counts.
func (l *problemList) addEarliest(p Problem) int {
	i := l.add(p)
	if listed := &l.all[i]; p.Args["end"] < listed.Args["end"] { // both are in UTC
		p.ID, p.Manual, p.Affected = listed.ID, listed.Manual, listed.Affected
		*listed = p
	}
	return i
}

// affect notes that a group suffers from the i-th problem.
func (l *problemList) affect(i int, group string) {
	if p := &l.all[i]; group != p.Subject.Group && !slices.Contains(p.Affected, group) {
		p.Affected = append(p.Affected, group)
	}
}

func (l *problemList) addRollout(t Tree, r RolloutSummary) {
	// The command is not "resume", which would accept the failures, nor "skip", which is not the first thing to try.
	p := Problem{Severity: SeverityDecision, Subject: Subject{Rollout: r.ID}, Since: cmp.Or(r.Since, r.Started),
		Args: map[string]string{"title": r.title(), "wave": r.place()}, Command: "fanoutctl rollout show " + r.ID}
	if groups := t.leftBehind(r); len(groups) > 0 {
		behind := p
		behind.Cause, behind.Affected = "rollback-incomplete", groups
		behind.Summary = "may still serve " + r.title() + ", which was rolled back"
		l.add(behind)
	}
	switch {
	case r.Ended != nil:
		return
	case r.Phase == catalog.RolloutAwaitingApproval:
		p.Cause, p.Command = "rollout-approval", "fanoutctl rollout approve "+r.ID
	case r.Phase == catalog.RolloutPaused:
		p.Cause = "rollout-paused"
	case len(r.Awaited) > 0:
		p.Cause = "rollout-canary"
	default:
		return
	}
	p.State, p.Summary = r.Phase, r.Reason
	l.add(p)
}

// leftBehind returns the groups that a rollback has not reached. It leaves out those that have left the tree, and those
// whose tags fanout does not change.
func (t Tree) leftBehind(r RolloutSummary) (groups []string) {
	for _, g := range t.Groups {
		if slices.Contains(r.LeftBehind, g.Group) && slices.ContainsFunc(g.Members, r.changesTagsAt) {
			groups = append(groups, g.Group)
		}
	}
	return groups
}

// changesTagsAt reports whether a rollout can change tags at a site. In shadow mode, that needs a takeover.
func (r RolloutSummary) changesTagsAt(m Member) bool {
	return slices.ContainsFunc(r.Refs, func(x RolloutRef) bool {
		repository, _, _ := strings.Cut(x.Ref, ":")
		return m.changesTags(repository)
	})
}

// addGroups adds the problems of groups and sites, without those that are only effects of others.
func (l *problemList) addGroups(t Tree) {
	listedByRef := map[string]bool{causeConflict: l.causes[causeConflict], causeDeletion: l.causes[causeDeletion]}
	outages := map[string]int{} // for each group that hides those below it, the index of the problem to blame
	shared := map[string]int{}  // the index of each key or authority that ends
	for _, at := range t.arrange() {
		g := at.group
		silenceExplained := l.addOutage(t, at, outages)
		stateExplained := silenceExplained || goesWell(g.State, g.LagSeconds)
		for _, m := range g.Members {
			for _, p := range m.problems(g.Group, t.AsOf) {
				stateExplained = stateExplained || p.State != ""
				switch {
				case listedByRef[p.Cause], silenceExplained && p.isSilence(): // only an effect
				case p.Cause == causeUnheard && m.isAwaited():
					l.add(awaitedBy(g.Group, m))
				default:
					l.add(asDecision(p))
				}
			}
			for _, p := range m.sharedProblems(g.Group, t.AsOf) {
				key := p.Cause + p.Args["end"]
				if _, listed := shared[key]; !listed {
					shared[key] = l.addEarliest(p)
				}
				l.affect(shared[key], g.Group)
			}
		}
		if !stateExplained {
			l.add(g.stateProblem())
		}
	}
}

// sameOutage is how much earlier than its parent a group may have fallen silent, and still count as hidden by it.
const sameOutage = 5 * time.Minute

// addOutage finds the one problem that explains why the sites of a group are silent, and reports whether there is one.
// Reports travel through the parent, so nothing is known of the groups below one that is down.
func (l *problemList) addOutage(t Tree, at placed, outages map[string]int) bool {
	g := at.group
	if t.NoRoot != "" && at.depth == 0 {
		outages[g.Group] = l.add(Problem{Cause: "no-root", Severity: SeverityError, Subject: Subject{Group: g.Group},
			State: g.State, Summary: t.NoRoot, Command: "fanoutctl doctor"})
		return true
	}
	if !g.isDown() {
		return false
	}
	parent := cmp.Or(g.Parent, parentPath(g.Group))
	if i, hidden := outages[parent]; hidden {
		began := l.all[i].Since
		wasDownBefore := began != nil && g.LastContact != nil && began.Sub(*g.LastContact) > sameOutage
		if !wasDownBefore {
			outages[g.Group] = i
			l.affect(i, g.Group)
			return true
		}
	}
	if g.isAwaited() {
		if at.depth == 0 { // the tree does not have the parent
			parent = g.Group
		}
		outages[g.Group] = l.add(awaitedBy(parent, g.Members[0]))
		l.affect(outages[g.Group], g.Group)
		return true
	}
	p := g.Members[0].stateProblem(g.Group)
	anyUnexplained := slices.ContainsFunc(g.Members, func(m Member) bool { return m.stateProblem(g.Group).isSilence() })
	if len(g.Members) > 1 && anyUnexplained {
		p = g.stateProblem()
	}
	outages[g.Group] = l.add(p)
	return true
}

// isAwaited reports whether a site has not reported to a new leader yet. It may well be healthy: the leader calls it
// unreachable only when it has had the time to report.
func (m Member) isAwaited() bool { return states.Site(m.State) == states.SiteUnknown && m.Cause == "" }

// isAwaited reports whether no site of the group has reported to a new leader yet.
func (g Group) isAwaited() bool {
	return !slices.ContainsFunc(g.Members, func(m Member) bool { return !m.isAwaited() })
}

// awaitedBy returns the one problem of a group whose new leader lacks some reports, such as that of m. It blames none of
// those sites, but keeps the list from being empty while their state is not known.
func awaitedBy(group string, m Member) Problem {
	return Problem{Cause: causeUnheard, Severity: SeverityError, Subject: Subject{Group: group}, State: m.State,
		Summary: m.Reason, Sentences: Sentences{Summary: m.Sentences.Reason}, Command: "fanoutctl tree " + group}
}

// OutagesOf returns, for each group that can't report because a group above it is down, the problem of that group.
func OutagesOf(problems []Problem) map[string]Problem {
	outages := map[string]Problem{}
	for _, p := range problems {
		isOutage := p.State != "" && states.Site(p.State).Silent() && p.Cause != causeUnheard
		if !isOutage {
			continue
		}
		for _, group := range p.Affected {
			outages[group] = p
		}
	}
	return outages
}

// redirectFixes gives the sites in and behind a group that is down the fix of that group, since their own agents may well
// run.
func (t *Tree) redirectFixes() {
	if !slices.ContainsFunc(t.Groups, Group.isDown) {
		return
	}
	problems := t.Problems()
	outages := OutagesOf(problems)
	for _, p := range problems {
		if p.Cause == causeUnreachable && p.Subject.Site == "" {
			outages[p.Subject.Group] = p
		}
	}
	for _, g := range t.Groups {
		for i, m := range g.Members {
			if p := outages[g.Group]; p.Fix != "" && m.stateProblem(g.Group).isSilence() {
				g.Members[i].Mend, g.Members[i].Sentences.Mend = p.Fix, p.Sentences.Fix
			}
		}
	}
}

// isDown reports whether no site of the group answers.
func (g Group) isDown() bool {
	answers := func(m Member) bool { return !states.Site(m.State).Silent() }
	return !g.Answers && len(g.Members) > 0 && !slices.ContainsFunc(g.Members, answers)
}

// isSilence reports whether a site or a group does not answer, and no more is known.
func (p Problem) isSilence() bool { return p.Cause == causeUnreachable || p.Cause == causeUnheard }

func (g Group) stateProblem() Problem {
	p := Problem{Cause: causeOfState(g.State), Severity: SeverityError, Subject: Subject{Group: g.Group},
		State: g.State, Summary: g.Reason, Sentences: Sentences{Summary: g.Sentences.Reason}}
	switch {
	case p.Cause == causeUnreachable:
		p.Since = g.LastContact
		p.setFix(sentence.New("fix-group-unreachable",
			"start the agents of %s, or fix the network from them to the group above", g.Group))
	case g.DetachedSince != nil:
		p.Cause, p.Since = causeNoParent, g.DetachedSince
		p.setFix(fixDetached(g.Group))
	}
	return p
}

func fixDetached(group string) *sentence.Sentence {
	return sentence.New("fix-parent-missing", "check the agents of %s, and the network from %s to them", parentPath(group), group)
}

// asDecision turns the state of a site whose subscription waits into one decision for its whole group. It returns other
// problems as they are.
func asDecision(p Problem) Problem {
	if p.Cause != causeSubscription {
		return p
	}
	return Problem{Cause: p.Cause, Severity: SeverityDecision, Subject: Subject{Group: p.Subject.Group}, Since: p.Since,
		Summary: "the changed subscription waits for approval, which apply --allow-removals gives to Group documents",
		Command: "fanoutctl deletions list --group " + p.Subject.Group}
}
