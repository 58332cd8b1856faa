package notify

import (
	"fmt"
	"slices"
	"time"

	"github.com/fanout-io/fanout/internal/domain/problem"
	"github.com/fanout-io/fanout/internal/names/cause"
)

// Problem is the news that a problem has lasted, or that it has ended. It is the data of a CloudEvent.
type Problem struct {
	ID       string          `json:"id"`
	Cause    string          `json:"cause"`
	Severity string          `json:"severity"`
	Subject  problem.Subject `json:"subject"`
	State    string          `json:"state,omitempty"`
	Summary  string          `json:"summary"`
	Fix      string          `json:"fix,omitempty"`
	Command  string          `json:"command,omitempty"`
	Affected []string        `json:"affected,omitempty"`
	// Start is that of the first of Count occurrences. End is that of the last one, and absent while the problem lasts.
	Start time.Time  `json:"start"`
	End   *time.Time `json:"end,omitempty"`
	Count uint32     `json:"count"`
	// LastStart is the start of the last occurrence.
	LastStart time.Time `json:"-"`
	// Title names what a rollout delivers.
	Title string `json:"-"`
	// Listed is the entry in the list of problems, for its translations. It is empty after the end.
	Listed problem.Problem `json:"-"`
}

// WantProblems reports whether any target asks for problems.
func (t *Targets) WantProblems() bool {
	return slices.ContainsFunc(t.notifiers, (*notifier).wantsProblems)
}

// Want reports whether any target asks for this problem.
func (t *Targets) Want(p Problem) bool {
	return slices.ContainsFunc(t.notifiers, func(n *notifier) bool { return n.wants(p) })
}

func (n *notifier) wants(p Problem) bool {
	isStep := p.Cause == cause.RolloutPaused || p.Cause == cause.RolloutApproval
	if !n.wantsProblems() || isStep && n.wantsRollouts() {
		return false
	}
	if p.Cause == cause.NotifyFails && n.failure() != nil { // it would arrive when it is no longer true
		return false
	}
	return n.covers(p.Subject.Group) || n.coversAny(p.Affected)
}

// AddProblems queues news about problems. A web service gets an event for each, and a chat one message for each cause.
func (t *Targets) AddProblems(news []Problem, names Names) {
	for _, n := range t.notifiers {
		var notices []notice
		wanted := n.selectFrom(news)
		if n.isChat() {
			for _, alike := range byCause(wanted) {
				notices = append(notices, notice{
					event:   alike[0].event(),
					message: n.messageOf(alike, names),
					problem: true,
				})
			}
		} else {
			for _, p := range wanted {
				notices = append(notices, notice{event: t.complete(p.event()), problem: true})
			}
		}
		n.add(notices...)
	}
}

// selectFrom returns the problems that the target wants, without the affected groups of other regions.
func (n *notifier) selectFrom(news []Problem) (wanted []Problem) {
	for _, p := range news {
		if n.wants(p) {
			p.Affected = slices.DeleteFunc(slices.Clone(p.Affected), func(group string) bool { return !n.covers(group) })
			wanted = append(wanted, p)
		}
	}
	return wanted
}

// byCause puts together the problems that can share a message.
func byCause(news []Problem) (lists [][]Problem) {
	for _, p := range news {
		i := slices.IndexFunc(lists, func(l []Problem) bool { return l[0].isLike(p) })
		if i < 0 {
			lists = append(lists, []Problem{p})
		} else {
			lists[i] = append(lists[i], p)
		}
	}
	return lists
}

func (p Problem) isLike(other Problem) bool {
	sameKind := p.Cause == other.Cause && p.Severity == other.Severity
	return sameKind && p.hasEnded() == other.hasEnded() && p.Subject.Rollout == other.Subject.Rollout
}

func (p Problem) hasEnded() bool { return p.End != nil }

// event returns the same ID at each leader.
func (p Problem) event() Event {
	kind := "began"
	at := p.LastStart
	if p.hasEnded() {
		kind = "ended"
		at = *p.End
	}
	id := fmt.Sprintf("%s/%d/%s/%s", p.ID, p.LastStart.Unix(), p.Severity, kind)
	return Event{ID: id, Type: "io.fanout.problem." + kind, Subject: p.ID, Time: at, Data: p}
}
