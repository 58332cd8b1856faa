// Package problem decides what needs an operator's attention. Sites and groups report conditions, which are
// facts about themselves, and measurements such as free disk space. List turns these reports into problems.
// Its rules copy the reported texts, but never base a decision on them.
//
// The commands, the web page and the metrics only present this list, and leaders store its history. The
// program that presents the list also computes it, so the list is correct even for agents of older versions.
package problem

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/text/sentence"
)

// Problem is something that needs attention. view.Problem is the form in which commands print it.
type Problem struct {
	// Cause is one of the fixed words in docs/reference/causes.md.
	Cause string
	// Args contains the values that appear in the texts, for translations.
	Args     map[string]string
	Severity Severity
	Subject  Subject
	// State is the state of the site or the group, or the phase of the rollout. It is set only if the problem is
	// the reason for that state.
	State string
	// Since is when the problem began. It is nil if that is unknown.
	Since *time.Time

	// Summary describes what is wrong, and Fix what to do about it. Both may be nil. The web page translates a
	// sentence by its ID. A summary that was made with sentence.Quote has no ID, so the page translates it by
	// Cause and Args.
	Summary, Fix *sentence.Sentence
	// Command is the command to run next. It may be empty.
	Command string
	// Affected lists the other groups that suffer from the problem. They get no problem of their own for it.
	Affected []string

	// expiresAt is set only if the problem is about a certificate, a key or an account that expires.
	expiresAt time.Time
}

// ID returns the identifier of the problem. It consists of the cause and the subject, so it stays the same
// while the problem lasts.
func (p Problem) ID() string {
	parts := []string{p.Cause, cmp.Or(p.Subject.Group, p.Subject.Ref, p.Subject.Rollout), p.Subject.Site}
	return strings.Join(slices.DeleteFunc(parts, func(part string) bool { return part == "" }), ":")
}

// Manual returns a link to the entry of the manual that explains the cause.
func (p Problem) Manual() string { return "docs/reference/causes.md#" + p.Cause }

// Subject identifies the group, site, ref or rollout that has a problem. An empty Subject means the whole
// fabric.
type Subject struct {
	Group   string `json:"group,omitempty"`
	Site    string `json:"site,omitempty"`
	Ref     string `json:"ref,omitempty"`
	Rollout string `json:"rollout,omitempty"`
}

// Severity is how urgent a problem is.
type Severity string

// These are the severities, from the most urgent to the least urgent.
const (
	Error    Severity = "error"    // something fails now
	Warning  Severity = "warning"  // something will fail soon
	Decision Severity = "decision" // something waits for a person
	Advice   Severity = "advice"   // nothing is urgent, so the exit code of commands is not affected
)

// List returns all problems that follow from the facts. Each problem appears once, and problems that are only
// effects of others are left out.
func List(facts Facts) []Problem {
	l := list{
		Facts:     facts,
		now:       timeOrNil(facts.Tree.GetAsOf()),
		indexByID: map[string]int{},
		hasCause:  map[string]bool{},
	}

	for _, r := range facts.Rollouts {
		l.addRollout(r)
	}

	// The order of these three steps matters: each leaves out what the step before it has listed.
	l.addWaitingRefs()
	l.addGroups()
	l.addCutOff()

	if since := timeOrNil(facts.Tree.GetAccessOpenSince()); since != nil {
		l.add(Problem{
			Cause:   cause.AccessOpen,
			Since:   since,
			Summary: sentence.Quote("no roles apply, so everybody may do everything"),
		})
	}

	for _, g := range facts.Tree.GetGroups() {
		l.addMixedProjects(g)
		l.addMixedSettings(g)
		l.addLostTags(g)
		l.addMissedPulls(g)
		l.addUnlistedProjects(g)
		l.addSafekeeping(g)
		l.addMemberDifferences(g)
		l.addOldStandbys(g)
	}

	l.addOpenProjects()
	l.addIgnoredLogins()
	return l.problems
}

// addWaitingRefs adds a problem for each tag that waits for a person to settle a conflict or approve a deletion.
func (l *list) addWaitingRefs() {
	for _, c := range l.Conflicts {
		l.add(Problem{
			Cause:    cause.Conflict,
			Severity: Decision,
			Subject:  Subject{Ref: c.Name},
			Since:    c.Since,
			Summary:  sentence.Quote("two pushes to the same tag conflict"),
			Command:  "fanoutctl conflicts",
		})
	}
	for _, d := range l.HeldDeletions {
		l.add(Problem{
			Cause:    cause.DeletionWaits,
			Severity: Decision,
			Subject:  Subject{Ref: d.Name},
			Since:    d.Since,
			Summary:  sentence.Quote("the deletion waits for approval"),
			Command:  "fanoutctl deletions list",
		})
	}
}

// addCutOff adds a problem if the tree is cut off from headquarters: its top group, or a group above that, is
// not attached to a parent. addGroups may have listed this already, but it does not see the groups above.
func (l *list) addCutOff() {
	cutOff := l.Tree.GetCutOff()
	if cutOff == nil || l.hasCause[cause.NoParent] {
		return
	}

	l.add(Problem{
		Cause:   cause.NoParent,
		Subject: Subject{Group: cutOff.GetGroup()},
		Since:   timeOrNil(cutOff.GetSince()),
		Summary: sentence.Quote("not attached to a parent"),
		Fix:     FixDetached(cutOff.GetGroup()),
		Command: doctorCommand,
	})
}

// list collects the problems while List runs, and removes duplicates.
type list struct {
	Facts
	// now is the time at which the tree was read. It is nil if that is unknown.
	now *time.Time

	problems  []Problem
	indexByID map[string]int  // maps Problem.ID to the index in problems
	hasCause  map[string]bool // the set of the causes in problems
}

// add appends a problem unless the list already contains a problem with the same ID. In both cases it returns
// the index of the listed problem. Some fields that p leaves empty get the defaults for its cause.
func (l *list) add(p Problem) int {
	id := p.ID()
	if _, listed := l.indexByID[id]; !listed {
		l.indexByID[id] = len(l.problems)
		l.hasCause[p.Cause] = true
		l.problems = append(l.problems, p.withKindDefaults())
	}
	return l.indexByID[id]
}

// addEarliest is like add, but for a problem about an expiry. The members of a group may report different
// expiry times, so p replaces the listed problem if p expires earlier.
func (l *list) addEarliest(p Problem) int {
	i := l.add(p)
	if listed := &l.problems[i]; p.expiresAt.Before(listed.expiresAt) {
		p.Affected = listed.Affected
		*listed = p
	}
	return i
}

// markAffected records that a group suffers from the problem at index i, unless the group is its subject.
func (l *list) markAffected(i int, group string) {
	if p := &l.problems[i]; group != p.Subject.Group && !slices.Contains(p.Affected, group) {
		p.Affected = append(p.Affected, group)
	}
}
