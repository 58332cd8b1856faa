package notify

import (
	"cmp"
	"slices"

	"github.com/fanout-io/fanout/internal/domain/problem"
	"github.com/fanout-io/fanout/internal/text/sentence"
)

// messageOf returns the chat message for problems of one cause. It names all of them, and describes the first. People's
// filters rely on the start of its first line.
func (n *notifier) messageOf(alike []Problem, names Names) string {
	var subjects, affected []string
	for _, p := range alike {
		subjects = append(subjects, Message{p.who(names)}.in(n.table))
		affected = append(affected, p.Affected...)
	}
	slices.Sort(affected)
	first, title := alike[0], sentence.State(alike[0].Severity)
	if first.hasEnded() {
		title = sentence.New("chat-ended", "ended")
	}
	m := Message{sentence.New("chat-problem", "fanout: %s: %s: %s", title, first.Cause, sentence.List(subjects, maxDisplayedNames))}
	if len(affected) > 0 && !first.hasEnded() {
		m = append(m, sentence.New("chat-affected", "Affected groups: %s", names.List(slices.Compact(affected))))
	}
	if len(alike) > 1 {
		m = append(m, sentence.New("chat-example", "For example, %s:", subjects[0]))
	}
	m = append(m, first.period())
	if !first.hasEnded() {
		m = append(m, n.details(first)...)
	}
	return m.in(n.table)
}

// details says what is wrong, why that matters, and what to do.
func (n *notifier) details(p Problem) Message {
	summary := sentence.Of(p.Summary, p.Listed.Summary)
	if n.table != nil && !sentence.Translatable(summary) {
		summary = cmp.Or(sentence.Value(n.table.Cause(p.Cause, p.Listed.Args)), summary)
	}
	m := Message{summary, problem.KindOf(p.Cause).Consequence}
	if p.Fix != "" {
		m = append(m, sentence.New("chat-fix", "Fix: %s", sentence.Of(p.Fix, p.Listed.Fix)))
	}
	return append(m, sentence.New("chat-run", "Run: %s", cmp.Or(p.Command, "fanoutctl status")))
}

// who names what has the problem.
func (p Problem) who(names Names) *sentence.Sentence {
	switch s := p.Subject; {
	case s.Rollout != "":
		return sentence.New("chat-rollout-of", "the rollout of %s", cmp.Or(p.Title, s.Rollout))
	case s.Ref != "": // the history has one episode for all refs
		return sentence.New("chat-refs", "%s, and any others", s.Ref)
	case s.Site != "":
		return sentence.New("chat-site", "%s of %s", s.Site, names.Of(s.Group))
	}
	return sentence.Value(names.Of(p.Subject.Group))
}

// period says when the problem existed.
func (p Problem) period() *sentence.Sentence {
	s := sentence.New("chat-since", "Since %s", localTime(p.Start))
	if p.hasEnded() {
		s = sentence.New("chat-period", "From %s to %s", localTime(p.Start), localTime(*p.End))
	}
	if p.Count > 1 {
		return sentence.New("chat-times", "%s, %s times", s, p.Count)
	}
	return s
}
