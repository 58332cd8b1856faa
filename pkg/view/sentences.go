package view

import (
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/internal/text/storedtext"
)

// Sentences contains the English texts of a document in a form that can be translated: as IDs with arguments.
// Each field belongs to the text with the same key in the enclosing JSON object. A field is nil if its text
// has no ID, as is the case with older agents. Mend and Fix both describe a fix: some documents use one key,
// and some the other.
type Sentences struct {
	Answer  *Sentence `json:"answer,omitempty"`
	Reason  *Sentence `json:"reason,omitempty"`
	Summary *Sentence `json:"summary,omitempty"`
	Mend    *Sentence `json:"mend,omitempty"`
	Fix     *Sentence `json:"fix,omitempty"`
	Message *Sentence `json:"message,omitempty"`
	Text    *Sentence `json:"text,omitempty"`
}

// Sentence is a text in a form that can be translated.
type Sentence struct {
	// ID is a fixed word that identifies the wording.
	ID string `json:"id"`
	// Args are the values in the text. Each is a string or a nested sentence.
	Args []any `json:"args,omitempty"`
}

// Message converts s to the protobuf message that agents send. text is the English text of s. If s is nil, the
// result only quotes the text, and can't be translated.
func (s *Sentence) Message(text string) *treev1.Sentence {
	if s == nil {
		return sentence.Quote(text)
	}

	message := &treev1.Sentence{Id: s.ID, Text: text}
	for _, arg := range s.Args {
		// A nested sentence has no English text of its own here, so it gets "".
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

// SentenceOf is the reverse of Sentence.Message. It returns nil if s has no ID, or if the text of s differs
// from text.
func SentenceOf(text string, s *treev1.Sentence) *Sentence { return sentenceOf(text, s) }

// sentenceOf converts the first candidate whose English text equals text. It returns nil if no candidate has
// this text, or if that candidate has no ID. The texts are compared because an older agent may change a text
// without changing the sentence that belongs to it.
func sentenceOf(text string, candidates ...*treev1.Sentence) *Sentence {
	match := sentence.Of(text, candidates...)
	if !sentence.IsTranslatable(match) {
		return nil
	}
	return convertSentence(match)
}

// convertSentence converts a sentence and its arguments. An argument without an ID becomes a plain string.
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

// messageWithReason is a protobuf message that has a reason, both as a text and as a sentence.
type messageWithReason interface {
	GetReason() string
	GetReasonSentence() *treev1.Sentence
}

// sentencesOf converts the sentences of m's reason and of the condition that causes it. A condition is a fact that
// a site reports about itself, with a summary and a fix (Mend). It may be nil.
//
// The reason is often the summary of the condition, so the summary's sentence is also a candidate for the reason.
func sentencesOf(m messageWithReason, condition *treev1.Trouble) Sentences {
	return Sentences{
		Reason:  sentenceOf(m.GetReason(), m.GetReasonSentence(), condition.GetSummarySentence()),
		Summary: sentenceOf(condition.GetSummary(), condition.GetSummarySentence()),
		Mend:    sentenceOf(condition.GetMend(), condition.GetMendSentence()),
	}
}

// memberSentences is like sentencesOf, but leaves out the summary, because a Member has no such field.
func memberSentences(m *adminv1.TreeMember) Sentences {
	s := sentencesOf(m, m.GetTrouble())
	s.Summary = nil
	return s
}

// groupSentences returns the sentence for the reason of a group. A group has no sentence of its own, so it
// borrows the sentence of a member with the same reason. If no member matches, the result is empty.
func groupSentences(g *adminv1.TreeGroup) Sentences {
	var candidates []*treev1.Sentence
	for _, m := range g.GetMembers() {
		memberReason := sentence.Of(m.GetReason(), m.GetReasonSentence(), m.GetTrouble().GetSummarySentence())
		if !sentence.IsTranslatable(memberReason) {
			continue
		}

		// The group may repeat the member's reason as it is, or in the form "SITE: REASON".
		withSiteName := sentence.Colon(m.GetSite(), memberReason)
		candidates = append(candidates, memberReason, withSiteName)
	}
	return Sentences{Reason: sentenceOf(g.GetReason(), candidates...)}
}

// storedSentences returns the sentence for a reason that a rollout has stored for itself, for a wave or for a
// group.
func storedSentences(m storedtext.Reasoned) Sentences {
	// A rollout stores the English text in Reason, and its ID and arguments in Why.
	stored := sentence.Stored(m.GetReason(), m.GetWhy())
	return Sentences{Reason: sentenceOf(m.GetReason(), stored)}
}
