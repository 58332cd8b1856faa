package view

import (
	"cmp"
	"slices"
	"time"

	"github.com/fanout-io/fanout/internal/domain/problem"
	"github.com/fanout-io/fanout/internal/names/cause"
)

// Problem is an entry in the operator's list of what needs attention.
type Problem struct {
	// ID is made of the cause and the subject. It stays the same while the problem lasts, even if its texts or
	// its severity change.
	ID string `json:"id"`
	// Cause is one of the fixed words in docs/reference/causes.md. Args are the values that the texts contain,
	// for translations.
	Cause    string            `json:"cause"`
	Args     map[string]string `json:"args,omitempty"`
	Severity Severity          `json:"severity"`
	Subject  Subject           `json:"subject"`

	// State is set if the problem is the state of a site or a group, or the phase of a rollout. Summary is then the
	// reason that an agent has reported, and may be empty.
	State string `json:"state,omitempty"`
	// Since is when the problem began. It is nil if that is not known.
	Since   *time.Time `json:"since,omitempty"`
	Summary string     `json:"summary"`

	// Fix describes the fix in words, and Command is the command to run next. Each may be empty.
	Fix     string `json:"fix,omitempty"`
	Command string `json:"command,omitempty"`
	// Manual is the place in the manual that explains the cause.
	Manual string `json:"manual"`
	// Affected are the other groups that the problem affects. They get no problem of their own for it.
	Affected []string `json:"affected,omitempty"`
	// Sentences contains Summary and Fix in a form that can be translated. If it has no entry for Summary, the
	// summary is translated from Cause and Args.
	Sentences Sentences `json:"sentences,omitzero"`
}

// concernsOnlyAffected reports whether the problem has no subject, and only lists affected groups.
func (p Problem) concernsOnlyAffected() bool {
	return p.Subject == (Subject{}) && len(p.Affected) > 0
}

// Subject names the group, the site of a group, the ref or the rollout that has a problem. The zero value
// stands for the whole fabric.
type Subject struct {
	Group   string `json:"group,omitempty"`
	Site    string `json:"site,omitempty"`
	Ref     string `json:"ref,omitempty"`
	Rollout string `json:"rollout,omitempty"`
}

// name returns the site, or else the group, the ref or the rollout. It returns "" for the whole fabric.
func (s Subject) name() string { return cmp.Or(s.Site, s.Group, s.Ref, s.Rollout) }

// Severity is how urgent a problem is.
type Severity string

// These are the severities of problems.
const (
	SeverityError    = Severity(problem.Error)    // something fails now
	SeverityWarning  = Severity(problem.Warning)  // something will fail soon
	SeverityDecision = Severity(problem.Decision) // something waits for a person
	SeverityAdvice   = Severity(problem.Advice)   // there is time to act, so it changes no exit code
)

// ProblemsOf derives the problems from the given documents. deletions lists the deletions of tags that have
// not reached all sites yet. All arguments except tree may be empty.
func ProblemsOf(tree Tree, rollouts Rollouts, conflicts Conflicts, deletions Deletions) []Problem {
	all := []Problem{}
	for _, p := range problem.List(factsOf(tree, rollouts, conflicts, deletions)) {
		summary := p.Summary.GetText()
		fix := p.Fix.GetText()
		all = append(all, Problem{
			ID:        p.ID(),
			Cause:     p.Cause,
			Args:      p.Args,
			Severity:  Severity(p.Severity),
			Subject:   Subject(p.Subject),
			State:     p.State,
			Since:     p.Since,
			Summary:   summary,
			Fix:       fix,
			Command:   p.Command,
			Affected:  p.Affected,
			Manual:    p.Manual(),
			Sentences: Sentences{Summary: sentenceOf(summary, p.Summary), Fix: sentenceOf(fix, p.Fix)},
		})
	}
	return all
}

// Problems returns the problems of the tree alone, without those of rollouts, conflicts and deletions.
func (t Tree) Problems() []Problem { return ProblemsOf(t, Rollouts{}, Conflicts{}, Deletions{}) }

// OutagesOf finds the groups that can't report because a group above them is down. It maps the path of each
// such group to the problem of the group that is down.
func OutagesOf(problems []Problem) map[string]Problem {
	outages := map[string]Problem{}
	for _, p := range problems {
		if !problem.IsOutage(p.Cause, p.State) {
			continue
		}
		for _, group := range p.Affected {
			outages[group] = p
		}
	}
	return outages
}

// redirectFixes corrects the advice for sites that don't answer because a whole group is down. It replaces the
// fix of each such site (Member.Mend) with the fix for that group.
//
// For example, if hq/gd is down, the sites of hq/gd/sz can't report although their agents may be running. So
// these sites get the fix for hq/gd, like the sites of hq/gd itself.
func (t *Tree) redirectFixes() {
	// The methods facts convert a group or a member to the message that package problem reads.
	isDown := func(g Group) bool { return problem.IsDown(g.facts()) }
	if !slices.ContainsFunc(t.Groups, isDown) {
		return // no group is down, so there is no need to derive the problems
	}

	// Map each silent group to the outage that explains its silence. OutagesOf finds the groups below an
	// outage, and the loop adds the groups that are down themselves.
	problems := t.Problems()
	outages := OutagesOf(problems)
	for _, p := range problems {
		isWholeGroupDown := p.Cause == cause.Unreachable && p.Subject.Site == ""
		if isWholeGroupDown {
			outages[p.Subject.Group] = p
		}
	}

	for _, g := range t.Groups {
		outage := outages[g.Group]
		if outage.Fix == "" {
			continue // no outage affects the group, or the outage has no fix
		}
		for i, m := range g.Members {
			if problem.IsOnlySilent(m.facts()) {
				g.Members[i].Mend = outage.Fix
				g.Members[i].Sentences.Mend = outage.Sentences.Fix
			}
		}
	}
}
