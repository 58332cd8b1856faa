package notify

import (
	"fmt"
	"slices"
	"time"

	"github.com/fanout-io/fanout/internal/domain/problem"
	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/region"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// maxOwnGroups limits the groups that the summary of a problem names for a region.
const maxOwnGroups = 3

// Problem is a notification that a problem has lasted long enough to be reported, or that it has ended. It is
// the data of a CloudEvent.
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

	// Start is the start of the first of Count occurrences. End is the end of the last occurrence. End is nil
	// while the problem lasts.
	Start time.Time  `json:"start"`
	End   *time.Time `json:"end,omitempty"`
	Count uint32     `json:"count"`

	// LastStart is the start of the last occurrence.
	LastStart time.Time `json:"-"`
	// Title names the images of the rollout, if the subject is a rollout.
	Title string `json:"-"`
	// Listed is the entry in the list of problems, which is needed to translate the texts. It is empty after
	// the problem has ended.
	Listed problem.Problem `json:"-"`
}

// AnyGetsProblems reports whether any target is configured to get problems.
func (t *Targets) AnyGetsProblems() bool {
	return slices.ContainsFunc(t.notifiers, (*notifier).subscribesToProblems)
}

// AnyGets reports whether any target would get this problem.
func (t *Targets) AnyGets(p Problem) bool {
	return slices.ContainsFunc(t.notifiers, func(n *notifier) bool { return n.getsProblem(p) })
}

// getsProblem reports whether this target gets a problem.
func (n *notifier) getsProblem(p Problem) bool {
	if !n.subscribesToProblems() {
		return false
	}

	// A pause and a wait for approval are also steps of a rollout. Skip them if the target already gets them
	// as steps.
	isStep := p.Cause == cause.RolloutPaused || p.Cause == cause.RolloutApproval
	if isStep && n.subscribesToRollouts() {
		return false
	}

	// Do not report failing notifications to a target that fails itself. The report would arrive only after
	// the failure has ended.
	if p.Cause == cause.NotifyFails && n.currentFailure() != nil {
		return false
	}

	// A target may be limited to some groups, its region.
	return n.covers(p.Subject.Group) || n.coversAny(p.Affected)
}

// AddProblems queues notifications about problems. A web service gets one event for each problem, and a chat
// gets one message for each cause. snap is the catalog that lists the groups of each region.
func (t *Targets) AddProblems(problems []Problem, names Names, snap *catalog.Snapshot) {
	for _, n := range t.notifiers {
		var notices []notice
		selected := n.selectFrom(problems, snap)
		if n.isChat() {
			for _, similar := range groupByCause(selected) {
				event := similar[0].event() // not sent; its ID identifies the notice in the queue
				event.URL = t.addressOf(n.placeOf(similar...))
				notices = append(notices, notice{
					event:     event,
					message:   n.messageOf(similar, names).renderBeside(event.URL, n.translations),
					isProblem: true,
				})
			}
		} else {
			for _, p := range selected {
				notices = append(notices, notice{event: t.withCommonFields(p.event(), n.placeOf(p)), isProblem: true})
			}
		}
		n.add(notices...)
	}
}

// selectFrom returns the problems that the target gets. It removes the affected groups that are outside the
// target's region, and what the problem of a rollout says about them.
func (n *notifier) selectFrom(problems []Problem, snap *catalog.Snapshot) (selected []Problem) {
	for _, p := range problems {
		if !n.getsProblem(p) {
			continue
		}

		p.Affected = slices.DeleteFunc(slices.Clone(p.Affected), func(group string) bool { return !n.covers(group) })
		if n.target.Group != "" && p.Subject.Rollout != "" {
			p = p.limitedTo(region.New(snap, n.covers))
		}
		selected = append(selected, p)
	}
	return selected
}

// limitedTo returns the problem of a rollout with its texts as a region may see them. p.Affected must have only
// groups of that region.
func (p Problem) limitedTo(r *region.Region) Problem {
	summary := r.LimitSentence(sentence.Of(p.Summary, p.Listed.Summary))
	fix := r.LimitSentence(sentence.Of(p.Fix, p.Listed.Fix))

	// The texts of a problem with affected groups mix the details of these groups. What remains of them could
	// belong to another region, or leave out this one. The problem's command shows the region's own details.
	if len(p.Affected) > 0 && summary.GetText() != p.Summary {
		summary = sentence.New("needs-attention-in", "%s needs attention in %s", p.Title, sentence.List(p.Affected, maxOwnGroups))
	}
	if len(p.Affected) > 0 && fix.GetText() != p.Fix {
		fix = nil
	}

	p.Listed.Summary = summary
	p.Summary = summary.GetText()
	p.Listed.Fix = fix
	p.Fix = fix.GetText()
	return p
}

// groupByCause divides problems into lists, so that the problems of each list can share a message.
func groupByCause(problems []Problem) (lists [][]Problem) {
	for _, p := range problems {
		i := slices.IndexFunc(lists, func(l []Problem) bool { return l[0].canShareMessageWith(p) })
		if i < 0 {
			lists = append(lists, []Problem{p})
		} else {
			lists[i] = append(lists[i], p)
		}
	}
	return lists
}

func (p Problem) canShareMessageWith(other Problem) bool {
	sameKind := p.Cause == other.Cause && p.Severity == other.Severity
	return sameKind && p.hasEnded() == other.hasEnded() && p.Subject.Rollout == other.Subject.Rollout
}

func (p Problem) hasEnded() bool { return p.End != nil }

// event returns the CloudEvent for the problem. Every leader computes the same ID for it.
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
