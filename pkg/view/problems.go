package view

import (
	"cmp"
	"slices"
	"time"

	"github.com/fanout-io/fanout/internal/domain/problem"
	"github.com/fanout-io/fanout/internal/names/cause"
)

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

// concernsOnlyAffected reports whether a problem has no subject but the groups that it affects.
func (p Problem) concernsOnlyAffected() bool { return p.Subject == (Subject{}) && len(p.Affected) > 0 }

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
	SeverityError    = Severity(problem.Error)    // something fails now
	SeverityWarning  = Severity(problem.Warning)  // something will fail soon
	SeverityDecision = Severity(problem.Decision) // something waits for a person
	SeverityAdvice   = Severity(problem.Advice)   // there is time, so it changes no exit code
)

// ProblemsOf lists what needs attention. All arguments but the tree may be empty.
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

// Problems is ProblemsOf for the sites and groups alone.
func (t Tree) Problems() []Problem { return ProblemsOf(t, Rollouts{}, Conflicts{}, Deletions{}) }

// OutagesOf returns, for each group that can't report because a group above it is down, the problem of that group.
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

// redirectFixes gives the sites in and behind a group that is down the fix of that group, since their own agents may well
// run.
func (t *Tree) redirectFixes() {
	if !slices.ContainsFunc(t.Groups, func(g Group) bool { return problem.IsDown(g.facts()) }) {
		return
	}
	problems := t.Problems()
	outages := OutagesOf(problems)
	for _, p := range problems {
		if p.Cause == cause.Unreachable && p.Subject.Site == "" {
			outages[p.Subject.Group] = p
		}
	}
	for _, g := range t.Groups {
		for i, m := range g.Members {
			if p := outages[g.Group]; p.Fix != "" && problem.IsOnlySilent(m.facts()) {
				g.Members[i].Mend, g.Members[i].Sentences.Mend = p.Fix, p.Sentences.Fix
			}
		}
	}
}
