package notify

import (
	"cmp"
	"slices"

	"github.com/fanout-io/fanout/internal/domain/problem"
	"github.com/fanout-io/fanout/internal/text/sentence"
)

// messageOf returns one chat message for problems that have the same cause. problems must not be empty. The
// message names the subjects of all problems (the rollouts, refs, sites or groups that have them), and
// describes the first problem.
//
// Its first line is "fanout: SEVERITY: CAUSE: SUBJECTS", with "ended" as the severity if the problems are
// over. Do not change the start of that line, since people's filters rely on it.
func (n *notifier) messageOf(problems []Problem, names Names) Message {
	var subjects, affected []string
	for _, p := range problems {
		subject := Message{p.subjectName(names)}
		subjects = append(subjects, subject.render(n.translations))
		affected = append(affected, p.Affected...)
	}
	slices.Sort(affected)
	affected = slices.Compact(affected)

	first := problems[0]
	title := sentence.State(first.Severity)
	if first.hasEnded() {
		title = sentence.New("chat-ended", "ended")
	}
	subjectList := sentence.List(subjects, maxDisplayedNames)
	message := Message{sentence.New("chat-problem", "fanout: %s: %s: %s", title, first.Cause, subjectList)}

	if len(affected) > 0 && !first.hasEnded() {
		message = append(message, sentence.New("chat-affected", "Affected groups: %s", names.List(affected)))
	}
	if len(problems) > 1 {
		message = append(message, sentence.New("chat-example", "For example, %s:", subjects[0]))
	}
	message = append(message, first.period())
	if !first.hasEnded() {
		message = append(message, n.details(first)...)
	}
	return message
}

// details returns the lines that describe what is wrong, why it matters, and what to do.
func (n *notifier) details(p Problem) Message {
	// p has its texts only in English. p.Listed has the same texts as sentences that can be translated.
	summary := sentence.Of(p.Summary, p.Listed.Summary)
	// If the summary has no translation, use the translated description of its cause.
	if n.translations != nil && !sentence.IsTranslatable(summary) {
		translatedCause := sentence.Value(n.translations.Cause(p.Cause, p.Listed.Args))
		summary = cmp.Or(translatedCause, summary)
	}

	m := Message{summary, problem.KindOf(p.Cause).Consequence}
	if p.Fix != "" {
		m = append(m, sentence.New("chat-fix", "Fix: %s", sentence.Of(p.Fix, p.Listed.Fix)))
	}
	return append(m, sentence.New("chat-run", "Run: %s", cmp.Or(p.Command, "fanoutctl status")))
}

// subjectName names the rollout, ref, site or group that has the problem.
func (p Problem) subjectName(names Names) *sentence.Sentence {
	switch s := p.Subject; {
	case s.Rollout != "":
		return sentence.New("chat-rollout-of", "the rollout of %s", cmp.Or(p.Title, s.Rollout))
	case s.Ref != "":
		// The history of problems has only one entry for all refs with this cause, so other refs may have the
		// problem, too.
		return sentence.New("chat-refs", "%s, and any others", s.Ref)
	case s.Site != "":
		return sentence.New("chat-site", "%s of %s", s.Site, names.Of(s.Group))
	}
	return sentence.Value(names.Of(p.Subject.Group))
}

// period returns the line that states when the problem existed, and how often.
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
