// Package sentence builds English texts that a reader can translate without parsing them.
//
// A sentence has an ID and arguments. An argument is a value, such as a name, or another sentence. The agent that finds a
// cause or a wait writes the sentence, and sends it beside the plain text. The web page has a Chinese text for each ID.
// Only translations depend on sentences, so any agent may drop one. Rollouts store theirs: see package storedtext.
//
// The English of an ID may change. Its meaning and the order of its arguments may not, because a page also shows agents
// of other versions. Write the ID and the format as literals in the call of New: TestTranslations reads them there.
package sentence

import (
	"fmt"
	"strings"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/text/storedtext"
)

// Sentence is a text with its ID and arguments. nil is the empty text. Nobody changes a sentence after it is built, so
// messages can share it.
type Sentence = treev1.Sentence

// New returns a sentence. Each %s in format stands for the next argument, which is a *Sentence or a value.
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

func toArgument(arg any) *Sentence {
	s, isSentence := arg.(*Sentence)
	switch {
	case !isSentence:
		// An error can contain any bytes, and protobuf refuses to send a message with invalid text.
		return &Sentence{Text: strings.ToValidUTF8(fmt.Sprint(arg), "?")}
	case s == nil:
		return &Sentence{}
	}
	return s
}

const quoteID = "quote"

// Quote returns words that have no ID: an error, a stored reason, or the text of an older agent.
func Quote(text string) *Sentence {
	if text == "" {
		return nil
	}
	return New(quoteID, "%s", text)
}

// Translatable reports whether a sentence says more than its plain text.
func Translatable(s *Sentence) bool { return s.GetId() != "" && s.GetId() != quoteID }

// Fields returns the values of the two fields with which a message sends a sentence.
func Fields(s *Sentence) (text string, translatable *Sentence) {
	if !Translatable(s) {
		return s.GetText(), nil
	}
	return s.GetText(), s
}

// Of returns the sentence of a text in a message: the first candidate that has this text, or else a quote. An older agent
// sends no sentence, and may change a text without changing the sentence beside it.
func Of(text string, candidates ...*Sentence) *Sentence {
	for _, s := range candidates {
		if s != nil && s.GetText() == text {
			return s
		}
	}
	return Quote(text)
}

// Stored returns the sentence of a text that a rollout has stored. t is nil before feature level 11.
func Stored(text string, t *storedtext.Text) *Sentence { return Of(text, fromStored(t)) }

func fromStored(t *storedtext.Text) *Sentence {
	if t == nil {
		return nil
	}
	s := &Sentence{Id: t.GetId(), Text: t.GetText()}
	for _, arg := range t.GetArgs() {
		s.Args = append(s.Args, fromStored(arg))
	}
	return s
}

// ToStore is the reverse of Stored.
func ToStore(s *Sentence) *storedtext.Text {
	if s == nil {
		return nil
	}
	t := &storedtext.Text{Id: s.GetId(), Text: s.GetText()}
	for _, arg := range s.GetArgs() {
		t.Args = append(t.Args, ToStore(arg))
	}
	return t
}

// State returns the name of a state or a phase.
func State(word string) *Sentence { return New("state", "%s", word) }

// Join returns "a; b; c". It leaves out empty parts.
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

// List returns at most a number of names, and counts the others: "a, b and 3 more".
func List(names []string, limit int) *Sentence {
	if len(names) <= limit {
		return Value(strings.Join(names, ", "))
	}
	return New("list-and-more", "%s and %s more", strings.Join(names[:limit], ", "), len(names)-limit)
}

// Value returns a text that is never translated, such as a name or the words of a person.
func Value(text string) *Sentence {
	if text == "" {
		return nil
	}
	return toArgument(text)
}
