// Package sentence builds English texts that a reader can translate without parsing them.
//
// A sentence has an ID and arguments, and an argument can be a sentence. The agent that finds a cause or a wait writes
// the sentence, and sends it beside the plain text. The web page has a Chinese text for each ID. Nothing is stored, and
// nothing but a translation depends on a sentence, so any agent may drop one.
//
// The English of an ID may change. Its meaning and the order of its arguments may not, because a page also shows agents
// of other versions. Write the ID and the format as literals in the call of New: a test of pkg/web reads them there.
package sentence

import (
	"fmt"
	"strings"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// Sentence is a text with its ID and arguments. nil is the empty text. Nobody changes a sentence once it is built, so
// messages can share it.
type Sentence = treev1.Sentence

// New returns a sentence. Each %s in format stands for the next argument, which is a *Sentence or is printed as a value.
func New(id, format string, args ...any) *Sentence {
	s := &Sentence{Id: id}
	texts := make([]any, len(args))
	for i, arg := range args {
		part, isSentence := arg.(*Sentence)
		if !isSentence {
			part = Plain(fmt.Sprint(arg))
		}
		if part == nil {
			part = &Sentence{}
		}
		s.Args = append(s.Args, part)
		texts[i] = part.GetText()
	}
	s.Text = fmt.Sprintf(format, texts...)
	return s
}

// Plain returns a text that has no ID, such as a name, or the words of a person or of another program.
func Plain(text string) *Sentence {
	if text == "" {
		return nil
	}
	// An error can quote any bytes, and protobuf refuses to send a message with invalid text.
	return &Sentence{Text: strings.ToValidUTF8(text, "?")}
}

// Of returns the sentence of a text that has arrived in a message: the first candidate that has this text, or else the
// plain text. An older agent sends no sentence, and changes a text without changing the sentence beside it.
func Of(text string, candidates ...*Sentence) *Sentence {
	for _, s := range candidates {
		if s != nil && s.GetText() == text {
			return s
		}
	}
	return Plain(text)
}

// Join returns "a; b; c". It leaves out empty parts.
func Join(parts ...*Sentence) *Sentence {
	var all *Sentence
	for _, part := range parts {
		switch {
		case part.GetText() == "":
		case all == nil:
			all = part
		default:
			all = New("join", "%s; %s", all, part)
		}
	}
	return all
}

// Colon returns "subject: s", or the subject alone if s is empty. The subject is a name or a sentence.
func Colon(subject any, s *Sentence) *Sentence {
	if s.GetText() == "" {
		return New("alone", "%s", subject)
	}
	return New("colon", "%s: %s", subject, s)
}

// Detailed returns "s (details)", or s if there are no details.
func Detailed(s, details *Sentence) *Sentence {
	if details.GetText() == "" {
		return s
	}
	return New("details", "%s (%s)", s, details)
}
