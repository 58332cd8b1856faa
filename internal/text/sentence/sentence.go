// Package sentence builds English texts that a client can translate without parsing them.
//
// A sentence has an ID and arguments. An argument is either a value, such as a name, or another sentence. The agent
// that finds out why a ref is waiting or not delivered builds the sentence, and sends it together with the plain
// text. The web page has a Chinese text for each ID. Only translations depend on sentences, so any agent may drop
// a sentence. Rollouts store their sentences in the catalog: see package storedtext.
//
// The English text of an ID may change. Its meaning and the order of its arguments must not, because the web page
// also displays sentences from agents of other versions. Write the ID and the format as literals in the call of
// New, because TestTranslations reads them from the source.
package sentence

import (
	"fmt"
	"strings"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/text/storedtext"
)

// Sentence is a text with its ID and arguments. A nil *Sentence is the empty text. A sentence must not be
// modified after it is built, because messages may share it.
type Sentence = treev1.Sentence

// New returns a sentence with the given ID. Each %s in format stands for the next argument, which is a
// *Sentence or any other value.
func New(id, format string, args ...any) *Sentence {
	s := &Sentence{Id: id, Args: make([]*Sentence, len(args))}
	texts := make([]any, len(args))
	for i, arg := range args {
		s.Args[i] = toArgument(arg)
		texts[i] = s.Args[i].GetText()
	}
	s.Text = fmt.Sprintf(format, texts...)
	return s
}

// toArgument converts an argument of New to a sentence. A plain value becomes a sentence without an ID.
func toArgument(arg any) *Sentence {
	s, isSentence := arg.(*Sentence)
	switch {
	case !isSentence:
		// The text of an error can contain any bytes, and protobuf refuses to send a string that is not valid
		// UTF-8.
		return &Sentence{Text: strings.ToValidUTF8(fmt.Sprint(arg), "?")}
	case s == nil:
		return &Sentence{}
	}
	return s
}

// quoteID is the ID of the sentences that Quote returns.
const quoteID = "quote"

// Quote returns a sentence for a text that has no ID of its own, such as an error, a stored reason, or a text
// from an older agent. It returns nil if text is empty.
func Quote(text string) *Sentence {
	if text == "" {
		return nil
	}
	return New(quoteID, "%s", text)
}

// Quoted returns the words of a quote. isQuote is false for any other sentence.
func Quoted(s *Sentence) (words string, isQuote bool) {
	if s.GetId() != quoteID || len(s.GetArgs()) != 1 {
		return "", false
	}
	return s.Args[0].GetText(), true
}

// IsTranslatable reports whether a sentence has an ID by which it can be translated. A quote or a plain value
// has none.
func IsTranslatable(s *Sentence) bool { return s.GetId() != "" && s.GetId() != quoteID }

// Fields returns the values of the two fields in which a protobuf message carries a sentence: the plain text,
// and the sentence itself. The second result is nil if the sentence is not translatable.
func Fields(s *Sentence) (text string, translatable *Sentence) {
	if !IsTranslatable(s) {
		return s.GetText(), nil
	}
	return s.GetText(), s
}

// Of returns the sentence for a plain text in a message: the first candidate that has this text, or else a
// quote.
//
// The comparison is needed because an older agent sends no sentence, or may change the text and leave the old
// sentence beside it.
func Of(text string, candidates ...*Sentence) *Sentence {
	for _, s := range candidates {
		if s != nil && s.GetText() == text {
			return s
		}
	}
	return Quote(text)
}

// Stored returns the sentence for a text that a rollout has stored. t is the translatable form of that text. It
// is nil if none was stored, as before feature level 11. The result is a quote unless t matches the text.
func Stored(text string, t *storedtext.Text) *Sentence { return Of(text, fromStored(t)) }

func fromStored(t *storedtext.Text) *Sentence {
	if t == nil {
		return nil
	}
	s := &Sentence{Id: t.GetId(), Text: t.GetText(), Group: t.GetGroup()}
	for _, arg := range t.GetArgs() {
		s.Args = append(s.Args, fromStored(arg))
	}
	return s
}

// ToStore converts a sentence to the form that a rollout stores. It is the reverse of Stored.
func ToStore(s *Sentence) *storedtext.Text {
	if s == nil {
		return nil
	}
	t := &storedtext.Text{Id: s.GetId(), Text: s.GetText(), Group: s.GetGroup()}
	for _, arg := range s.GetArgs() {
		t.Args = append(t.Args, ToStore(arg))
	}
	return t
}

// State returns a sentence for the name of a state or a phase.
func State(word string) *Sentence { return New("state", "%s", word) }

// Join combines sentences as "a; b; c". It skips nil parts, and returns nil if no part remains.
func Join(parts ...*Sentence) *Sentence {
	var joined *Sentence
	for _, part := range parts {
		switch {
		case part == nil:
		case joined == nil:
			joined = part
		default:
			joined = New("join", "%s; %s", joined, part)
		}
	}
	return joined
}

// Colon returns "subject: s". The subject is a name or a sentence.
func Colon(subject any, s *Sentence) *Sentence { return New("colon", "%s: %s", subject, s) }

// Detailed returns "s (details)", or s if there are no details.
func Detailed(s, details *Sentence) *Sentence {
	if details == nil {
		return s
	}
	return New("details", "%s (%s)", s, details)
}

// List joins up to limit names with commas, and counts the others: "a, b and 3 more".
func List(names []string, limit int) *Sentence {
	if len(names) <= limit {
		return Value(strings.Join(names, ", "))
	}
	return New("list-and-more", "%s and %s more", strings.Join(names[:limit], ", "), len(names)-limit)
}

// Value returns a sentence for a text that is never translated, such as a name or the words of a person. It
// returns nil if text is empty.
func Value(text string) *Sentence {
	if text == "" {
		return nil
	}
	return toArgument(text)
}
