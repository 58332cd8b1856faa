// Package storedtext builds the reasons and steps of rollouts with their IDs and arguments. It is package sentence for the
// catalog, which must not depend on the messages of a service. Both share their IDs and their translations.
//
// A text that the state machine builds is a rule, so another wording needs a feature level.
package storedtext

import (
	"fmt"
	"strings"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// Text is a text with its ID and arguments. nil is the empty text. Nobody changes one after it is built.
type Text = catalogv1.Reason

const quoteID = "quote"

// New is like sentence.New. An argument that has an ID loses its English, since the result has that.
func New(id, format string, args ...any) *Text {
	t := &Text{Id: id}
	texts := make([]any, len(args))
	for i, arg := range args {
		part, isText := arg.(*Text)
		if !isText {
			part = &Text{Text: strings.ToValidUTF8(fmt.Sprint(arg), "?")}
		}
		texts[i] = part.GetText()
		if part == nil || part.Id != "" {
			part = &Text{Id: part.GetId(), Args: part.GetArgs()}
		}
		t.Args = append(t.Args, part)
	}
	t.Text = fmt.Sprintf(format, texts...)
	return t
}

// Quote returns words that have no ID, such as an error.
func Quote(text string) *Text {
	if text == "" {
		return nil
	}
	return New(quoteID, "%s", text)
}

// State returns the name of a state or a phase.
func State(word string) *Text { return New("state", "%s", word) }

// Colon returns "subject: detail", or the subject if there is no detail.
func Colon(subject, detail *Text) *Text {
	if detail.GetText() == "" {
		return subject
	}
	return New("colon", "%s: %s", subject, detail)
}

// Value returns a name, or the words of a person.
func Value(text string) *Text { return &Text{Text: text} }

// Reasoned is a message with a reason.
type Reasoned interface {
	GetReason() string
	GetWhy() *Text
}

// Of returns the reason of a message. One from before feature level 11 is a quote.
func Of(m Reasoned) *Text {
	if m.GetWhy().GetText() == m.GetReason() {
		return m.GetWhy()
	}
	return Quote(m.GetReason())
}

// maxBytes bounds a stored text with its arguments.
const maxBytes = 2 << 10

// Fields returns the values of the two fields that store a text. english is its English, which may be shortened.
func Fields(english string, t *Text) (string, *Text) {
	if t.GetId() == "" || t.Id == quoteID || proto.Size(t) > maxBytes {
		return english, nil
	}
	return english, &Text{Id: t.Id, Text: english, Args: t.Args}
}
