package view

import (
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/internal/text/storedtext"
)

// Sentences has the English texts of a document as IDs with arguments, for translations. Each field stands for the key
// with the same name beside it. It is absent if that text has no ID, as with older agents.
type Sentences struct {
	Answer  *Sentence `json:"answer,omitempty"`
	Reason  *Sentence `json:"reason,omitempty"`
	Summary *Sentence `json:"summary,omitempty"`
	Mend    *Sentence `json:"mend,omitempty"`
	Fix     *Sentence `json:"fix,omitempty"`
	Message *Sentence `json:"message,omitempty"`
	Text    *Sentence `json:"text,omitempty"`
}

// Sentence is one of Sentences.
type Sentence struct {
	ID string `json:"id"`
	// Args are strings, and other sentences.
	Args []any `json:"args,omitempty"`
}

// Message returns the sentence of a text as agents send it. If s is nil, it quotes the text.
func (s *Sentence) Message(text string) *treev1.Sentence {
	if s == nil {
		return sentence.Quote(text)
	}
	message := &treev1.Sentence{Id: s.ID, Text: text}
	for _, arg := range s.Args {
		switch arg := arg.(type) {
		case *Sentence:
			message.Args = append(message.Args, arg.Message(""))
		case map[string]any: // a sentence that was read from JSON
			var inner Sentence
			inner.ID, _ = arg["id"].(string)
			inner.Args, _ = arg["args"].([]any)
			message.Args = append(message.Args, inner.Message(""))
		case string:
			message.Args = append(message.Args, &treev1.Sentence{Text: arg})
		}
	}
	return message
}

// SentenceOf is the reverse of Sentence.Message. It returns nil if s has no ID, or another text.
func SentenceOf(text string, s *treev1.Sentence) *Sentence { return sentenceOf(text, s) }

// sentenceOf converts the candidate that has the text. It returns nil if there is none with an ID.
func sentenceOf(text string, candidates ...*treev1.Sentence) *Sentence {
	if s := sentence.Of(text, candidates...); sentence.Translatable(s) {
		return convertSentence(s)
	}
	return nil
}

func convertSentence(s *treev1.Sentence) *Sentence {
	doc := &Sentence{ID: s.GetId()}
	for _, arg := range s.GetArgs() {
		if arg.GetId() == "" {
			doc.Args = append(doc.Args, arg.GetText())
		} else {
			doc.Args = append(doc.Args, convertSentence(arg))
		}
	}
	return doc
}

// messageWithReason is a message with a reason, and perhaps with a problem behind it.
type messageWithReason interface {
	GetReason() string
	GetReasonSentence() *treev1.Sentence
}

// sentencesOf converts the sentences of a reason and of its problem. The reason is often the summary of the problem.
func sentencesOf(m messageWithReason, condition *treev1.Trouble) Sentences {
	return Sentences{
		Reason:  sentenceOf(m.GetReason(), m.GetReasonSentence(), condition.GetSummarySentence()),
		Summary: sentenceOf(condition.GetSummary(), condition.GetSummarySentence()),
		Mend:    sentenceOf(condition.GetMend(), condition.GetMendSentence()),
	}
}

// memberSentences is sentencesOf for a Member, which has no summary.
func memberSentences(m *adminv1.TreeMember) Sentences {
	s := sentencesOf(m, m.GetTrouble())
	s.Summary = nil
	return s
}

// groupSentences converts the reason of a group, if it is that of a member.
func groupSentences(g *adminv1.TreeGroup) Sentences {
	var candidates []*treev1.Sentence
	for _, m := range g.GetMembers() {
		reason := sentence.Of(m.GetReason(), m.GetReasonSentence(), m.GetTrouble().GetSummarySentence())
		if sentence.Translatable(reason) {
			candidates = append(candidates, reason, sentence.Colon(m.GetSite(), reason))
		}
	}
	return Sentences{Reason: sentenceOf(g.GetReason(), candidates...)}
}

// storedSentences converts the reason of a rollout, a wave or a group.
func storedSentences(m storedtext.Reasoned) Sentences {
	return Sentences{Reason: sentenceOf(m.GetReason(), sentence.Stored(m.GetReason(), m.GetWhy()))}
}
