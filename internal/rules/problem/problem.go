// Package problem decides what needs attention. Sites report facts, and List turns them into problems. The rules pass
// texts on, but never read them.
//
// Commands, the web page and the metrics only present that list, and leaders store its history. The program that
// presents the list computes it, so it is also right for agents of older versions.
package problem

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/text/sentence"
)

// Problem is something that needs attention. view.Problem is its document, and describes the fields.
type Problem struct {
	Cause        string
	Args         map[string]string
	Severity     Severity
	Subject      Subject
	State        string
	Since        *time.Time
	Summary, Fix *sentence.Sentence // the page translates a quoted summary by Cause and Args
	Command      string
	Affected     []string

	end time.Time // of something that expires
}

// ID is made of the cause and the subject, so it stays the same while the problem lasts.
func (p Problem) ID() string {
	parts := []string{p.Cause, cmp.Or(p.Subject.Group, p.Subject.Ref, p.Subject.Rollout), p.Subject.Site}
	return strings.Join(slices.DeleteFunc(parts, func(part string) bool { return part == "" }), ":")
}

// Subject is what has a problem. If it is empty, it is the whole fabric.
type Subject struct{ Group, Site, Ref, Rollout string }

// Severity is how urgent a problem is.
type Severity string

// The severities.
const (
	Error    Severity = "error"    // something fails now
	Warning  Severity = "warning"  // something will fail soon
	Decision Severity = "decision" // something waits for a person
	Advice   Severity = "advice"   // there is time, so it changes no exit code
)

// List returns what needs attention.
func List(f Facts) []Problem {
	l := list{index: map[string]int{}, causes: map[string]bool{}}
	for _, r := range f.Rollouts {
		l.addRollout(f, r)
	}
	for _, c := range f.Conflicts {
		l.add(Problem{Cause: cause.Conflict, Severity: Decision, Subject: Subject{Ref: c.Name}, Since: c.Since,
			Summary: sentence.Quote("two pushes to the same tag conflict"), Command: "fanoutctl conflicts"})
	}
	for _, d := range f.HeldDeletions {
		l.add(Problem{Cause: cause.Deletion, Severity: Decision, Subject: Subject{Ref: d.Name}, Since: d.Since,
			Summary: sentence.Quote("the deletion waits for approval"), Command: "fanoutctl deletions list"})
	}
	l.addGroups(f)
	if c := f.CutOff; c != nil && !l.causes[cause.NoParent] {
		p := Problem{Cause: cause.NoParent, Severity: Error, Subject: Subject{Group: c.Group}, Since: c.Since,
			Summary: sentence.Quote("not attached to a parent"), Command: "fanoutctl doctor"}
		p.Fix = fixDetached(c.Group)
		l.add(p)
	}
	if f.AccessOpenSince != nil {
		l.add(Problem{Cause: cause.AccessOpen, Severity: Decision, Since: f.AccessOpenSince,
			Summary: sentence.Quote("no roles apply, so everybody may do everything"), Command: "fanoutctl apply -f FILE"})
	}
	for _, g := range f.Groups {
		l.addMixedProjects(g)
		l.addLostTags(g)
		l.addRobots(g)
		l.addMisses(g)
		l.addUnlistedProjects(g)
		l.addSafekeeping(f, g)
	}
	l.addOpenProjects(f)
	l.addIgnoredLogins(f)
	return l.all
}

// list has each problem once.
type list struct {
	all    []Problem
	index  map[string]int // by ID
	causes map[string]bool
}

// add adds a problem unless the list has it, and returns its index.
func (l *list) add(p Problem) int {
	id := p.ID()
	if _, listed := l.index[id]; !listed {
		l.index[id], l.causes[p.Cause] = len(l.all), true
		l.all = append(l.all, p)
	}
	return l.index[id]
}

// addEarliest is add for something that ends. If the members of a group have different ends, the earliest counts.
func (l *list) addEarliest(p Problem) int {
	i := l.add(p)
	if listed := &l.all[i]; p.end.Before(listed.end) {
		p.Affected = listed.Affected
		*listed = p
	}
	return i
}

// affect notes that a group suffers from the i-th problem.
func (l *list) affect(i int, group string) {
	if p := &l.all[i]; group != p.Subject.Group && !slices.Contains(p.Affected, group) {
		p.Affected = append(p.Affected, group)
	}
}

func (l *list) addRollout(f Facts, r Rollout) {
	// The command is not "resume", which would accept the failures, nor "skip", which is not the first thing to try.
	p := Problem{Severity: Decision, Subject: Subject{Rollout: r.ID}, Since: r.Since,
		Args: map[string]string{"title": r.Title, "wave": r.Wave}, Command: "fanoutctl rollout show " + r.ID}
	if groups := f.leftBehind(r); len(groups) > 0 {
		behind := p
		behind.Cause, behind.Affected = cause.RollbackIncomplete, groups
		behind.Summary = sentence.Quote("may still serve " + r.Title + ", which was rolled back")
		behind.Fix = sentence.New("fix-rollback-incomplete", "bring these groups back, or end their freeze")
		l.add(behind)
	}
	l.addStillRunning(f, r, p)
	switch {
	case r.Ended:
		return
	case r.AwaitsApproval:
		p.Cause, p.Command = cause.RolloutApproval, "fanoutctl rollout approve "+r.ID
	case r.Paused:
		p.Cause = cause.RolloutPaused
	case r.AwaitsCanary:
		p.Cause = cause.RolloutCanary
	default:
		l.addUnknownHealth(f, r, p)
		return
	}
	p.State, p.Summary = r.Phase, sentence.Quote(r.Reason)
	l.add(p)
}

// leftBehind returns the groups that a rollback has not reached. It leaves out those that have left the tree, and those
// whose tags fanout does not change.
func (f Facts) leftBehind(r Rollout) (groups []string) {
	changesTags := func(s Site) bool { return slices.ContainsFunc(r.Repositories, s.ChangesTags) }
	for _, g := range f.Groups {
		if slices.Contains(r.LeftBehind, g.Path) && slices.ContainsFunc(g.Sites, changesTags) {
			groups = append(groups, g.Path)
		}
	}
	return groups
}
