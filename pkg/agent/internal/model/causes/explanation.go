package causes

import (
	"cmp"

	"google.golang.org/protobuf/proto"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/internal/text/wording"
)

// An explanation says what is wrong (the summary), and what a person should do (the fix). The protocol calls an
// explanation Trouble, and its fix Mend.
//
// Both parts are stored twice: as English text (Summary, Mend), and as a sentence with an ID and arguments that can
// be translated (SummarySentence, MendSentence). The functions in this file write and read both forms together.

// New returns an explanation with a cause, a summary of what is wrong, and the fix that a person should apply.
// Both sentences may be nil.
//
// Earlier versions reported some causes under a more general name, on which scripts and alerts rely. That name then
// goes into the field Cause, and the given cause into the field ExactCause.
func New(cause string, summary, fix *sentence.Sentence) *treev1.Trouble {
	t := &treev1.Trouble{Cause: cause}
	t.Summary, t.SummarySentence = sentence.Fields(summary)
	t.Mend, t.MendSentence = sentence.Fields(fix)
	if wider := widerCauses[cause]; wider != "" {
		t.Cause = wider
		t.ExactCause = cause
	}
	return t
}

// Exact returns the most precise cause of an explanation, which is the cause that was passed to New.
func Exact(t *treev1.Trouble) string { return cmp.Or(t.GetExactCause(), t.GetCause()) }

// Summary returns the sentence of an explanation that describes what is wrong. It returns nil if there is
// none.
func Summary(t *treev1.Trouble) *sentence.Sentence {
	return sentence.Of(t.GetSummary(), t.GetSummarySentence())
}

// Fix returns the sentence of an explanation that describes what a person should do. It returns nil if there
// is none.
func Fix(t *treev1.Trouble) *sentence.Sentence { return sentence.Of(t.GetMend(), t.GetMendSentence()) }

// messageWithReason is a message that has a field reason, and optionally an explanation of that reason.
type messageWithReason interface {
	GetReason() string
	GetReasonSentence() *sentence.Sentence
	GetTrouble() *treev1.Trouble
}

// ReasonField returns the field reason of a message as a sentence, or nil if the field is empty. Unlike the
// result of Reason, it may be the complete text of an error.
func ReasonField(m messageWithReason) *sentence.Sentence {
	// The translatable form of the text is the reason's own sentence, or the summary of the explanation.
	return sentence.Of(m.GetReason(), m.GetReasonSentence(), m.GetTrouble().GetSummarySentence())
}

// Reason returns one sentence that describes why a pending ref is not delivered. It returns the first of these
// that exists, or nil:
//
//   - the summary of the ref's explanation
//   - the field reason, if it is a translatable sentence
//   - the first line of the field reason, which may be the text of an error
func Reason(p *treev1.PendingRef) *sentence.Sentence {
	if summary := Summary(p.GetTrouble()); summary != nil {
		return summary
	}
	if reason := ReasonField(p); sentence.IsTranslatable(reason) {
		return reason
	}
	return sentence.Quote(wording.FirstLine(p.GetReason()))
}

// PendingProblem returns a copy of the explanation of a pending ref, in which the field Error contains the
// ref's complete error. It returns nil if the ref has no explanation.
func PendingProblem(p *treev1.PendingRef) *treev1.Trouble {
	if p.GetTrouble() == nil {
		return nil
	}
	t := proto.CloneOf(p.GetTrouble())
	t.Error = p.GetReason()
	return t
}
