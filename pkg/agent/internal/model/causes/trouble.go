package causes

import (
	"cmp"

	"google.golang.org/protobuf/proto"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/internal/text/wording"
)

// New returns a problem with a cause, one sentence about it, and what a person does. Both sentences may be nil.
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

// Exact returns the exact cause of a problem.
func Exact(t *treev1.Trouble) string { return cmp.Or(t.GetExactCause(), t.GetCause()) }

// Summary returns what is wrong, or nil.
func Summary(t *treev1.Trouble) *sentence.Sentence {
	return sentence.Of(t.GetSummary(), t.GetSummarySentence())
}

// Fix returns what a person does about a problem, or nil.
func Fix(t *treev1.Trouble) *sentence.Sentence { return sentence.Of(t.GetMend(), t.GetMendSentence()) }

// messageWithReason is a message with a reason, and perhaps with a problem behind it.
type messageWithReason interface {
	GetReason() string
	GetReasonSentence() *sentence.Sentence
	GetTrouble() *treev1.Trouble
}

// ReasonField returns the field reason of a message as a sentence, or nil. It may be a whole error.
func ReasonField(m messageWithReason) *sentence.Sentence {
	return sentence.Of(m.GetReason(), m.GetReasonSentence(), m.GetTrouble().GetSummarySentence())
}

// Reason returns why a pending ref is not delivered, in one sentence, or nil.
func Reason(p *treev1.PendingRef) *sentence.Sentence {
	if summary := Summary(p.GetTrouble()); summary != nil {
		return summary
	}
	if reason := ReasonField(p); sentence.Translatable(reason) {
		return reason
	}
	return sentence.Quote(wording.FirstLine(p.GetReason()))
}

// PendingProblem returns the problem of a pending ref, with the error itself, or nil.
func PendingProblem(p *treev1.PendingRef) *treev1.Trouble {
	if p.GetTrouble() == nil {
		return nil
	}
	t := proto.CloneOf(p.GetTrouble())
	t.Error = p.GetReason()
	return t
}
