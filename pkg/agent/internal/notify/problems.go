package notify

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/rules/problem"
	"github.com/fanout-io/fanout/internal/text/phrase"
)

// Bounds of the parts of a message, in bytes. Together they fit into the smallest message that a chat takes, which has
// 2,048 bytes.
const maxShortLine, maxLongLine = 200, 400

// namesShown is how many groups or sites a line names.
const namesShown = 8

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
	return n.covers(p.Subject.Group) || n.coversAny(p.Affected)
}

// AddProblems queues news about problems. A web service gets an event for each, and a chat one message for each cause.
func (t *Targets) AddProblems(news []Problem) {
	for _, n := range t.notifiers {
		var notices []notice
		wanted := n.selectFrom(news)
		if n.isChat() {
			for _, alike := range byCause(wanted) {
				notices = append(notices, notice{event: alike[0].event(), message: messageOf(alike), problem: true})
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
	kind, at := "began", p.LastStart
	if p.hasEnded() {
		kind, at = "ended", *p.End
	}
	id := fmt.Sprintf("%s/%d/%s/%s", p.ID, p.LastStart.Unix(), p.Severity, kind)
	return Event{ID: id, Type: "io.fanout.problem." + kind, Subject: p.ID, Time: at, Data: p}
}

// who names what has the problem.
func (p Problem) who() string {
	switch s := p.Subject; {
	case s.Rollout != "":
		return "the rollout of " + cmp.Or(p.Title, s.Rollout)
	case s.Ref != "": // the history has one episode for all refs
		return s.Ref + ", and any others"
	case s.Site != "":
		return s.Site + " of " + s.Group
	}
	return p.Subject.Group
}

// period says when the problem existed.
func (p Problem) period() string {
	const layout = "2006-01-02 15:04 UTC"
	text := "Since " + p.Start.UTC().Format(layout)
	if p.hasEnded() {
		text = "From " + p.Start.UTC().Format(layout) + " to " + p.End.UTC().Format(layout)
	}
	if p.Count > 1 {
		text += fmt.Sprintf(", %d times", p.Count)
	}
	return text
}

// messageOf returns the chat message for problems of one cause. It names all of them, and describes the first.
func messageOf(alike []Problem) string {
	var lines, names, affected []string
	addLine := func(label, text string, most int) {
		if text != "" {
			lines = append(lines, phrase.Clip(phrase.PrintableLine(label+text, most), most))
		}
	}
	for _, p := range alike {
		names = append(names, p.who())
		affected = append(affected, p.Affected...)
	}
	slices.Sort(affected)

	first, title := alike[0], alike[0].Severity
	if first.hasEnded() {
		title = "ended"
	}
	addLine("fanout: "+title+": "+first.Cause+": ", phrase.List(names, namesShown), maxLongLine)
	if !first.hasEnded() {
		addLine("Affected groups: ", phrase.List(slices.Compact(affected), namesShown), maxShortLine)
	}
	if len(alike) > 1 {
		addLine("For example, ", first.who()+":", maxShortLine)
	}
	addLine("", first.period(), maxShortLine)
	if !first.hasEnded() {
		addLine("", first.Summary, maxLongLine)
		addLine("Fix: ", first.Fix, maxLongLine)
		addLine("Run: ", cmp.Or(first.Command, "fanoutctl status"), maxShortLine)
	}
	return strings.Join(lines, "\n")
}
