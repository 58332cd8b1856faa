// Package storedtext builds the translatable texts that rollouts store in the catalog, such as their reasons and
// steps. Each text has an ID and arguments.
//
// It is the counterpart of package sentence for the catalog, which must not depend on the protobuf messages of a
// service. Both packages share their IDs and their translations.
//
// All members of a group must build the same texts in the catalog's state machine. So a change of such a text's
// wording needs a new feature level.
package storedtext

import (
	"fmt"
	"strings"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// Text is a text with its ID and arguments. A nil *Text is the empty text. A Text must not be modified after
// it is built.
type Text = catalogv1.Reason

// quoteID is the ID of the texts that Quote returns.
const quoteID = "quote"

// New returns a text with the given ID. Each %s in format stands for the next argument, which is a *Text or
// any other value. Unlike in sentence.New, an argument that has an ID is stored without its English text,
// since the English text of the result already contains it.
func New(id, format string, args ...any) *Text {
	t := &Text{Id: id}
	texts := make([]any, len(args))
	for i, arg := range args {
		part := toText(arg)
		texts[i] = part.GetText()
		t.Args = append(t.Args, storedArgument(part))
	}

	t.Text = fmt.Sprintf(format, texts...)
	return t
}

// toText converts an argument of New to a Text. A plain value becomes a Text without an ID.
func toText(arg any) *Text {
	if t, isText := arg.(*Text); isText {
		return t
	}
	// Protobuf can't encode a string that is not valid UTF-8.
	return Value(strings.ToValidUTF8(fmt.Sprint(arg), "?"))
}

// storedArgument returns the form in which t is stored as an argument of another text.
func storedArgument(t *Text) *Text {
	switch {
	case t == nil:
		return &Text{}
	case t.Id == "":
		return t // A plain value has nothing but its text.
	case t.Group != "":
		return t // Its text is needed to take it out of the texts that contain it.
	}
	return &Text{Id: t.Id, Args: t.Args}
}

// About returns a copy of t that is marked as being about a group, so that people of other regions do not get it.
// t must not be nil.
func About(group string, t *Text) *Text {
	return &Text{Id: t.Id, Text: t.Text, Args: t.Args, Group: group}
}

// Group returns a Text for the path of a group.
func Group(path string) *Text { return About(path, Value(path)) }

// WithoutGroups returns t as it would be without the marks of About.
func WithoutGroups(t *Text) *Text {
	if t == nil {
		return nil
	}

	plain := &Text{Id: t.Id, Text: t.Text}
	for _, arg := range t.Args {
		plainArg := WithoutGroups(arg)
		if arg.GetGroup() != "" {
			plainArg = storedArgument(plainArg)
		}
		plain.Args = append(plain.Args, plainArg)
	}
	return plain
}

// Quote returns a Text for words that have no ID of their own, such as an error. It returns nil if text is
// empty.
func Quote(text string) *Text {
	if text == "" {
		return nil
	}
	return New(quoteID, "%s", text)
}

// State returns a Text for the name of a state or a phase.
func State(word string) *Text { return New("state", "%s", word) }

// Colon returns "subject: detail", or the subject if there is no detail.
func Colon(subject, detail *Text) *Text {
	if detail.GetText() == "" {
		return subject
	}
	return New("colon", "%s: %s", subject, detail)
}

// Value returns a Text that is never translated, such as a name or the words of a person.
func Value(text string) *Text { return &Text{Text: text} }

// Reasoned is a protobuf message with a reason. GetReason returns the reason in English, and GetWhy returns
// its translatable form.
type Reasoned interface {
	GetReason() string
	GetWhy() *Text
}

// Of returns the reason of a message as a Text. If the message has no translatable form that matches the
// reason, as before feature level 11, the result is a quote.
func Of(m Reasoned) *Text {
	if m.GetWhy().GetText() == m.GetReason() {
		return m.GetWhy()
	}
	return Quote(m.GetReason())
}

// maxBytes is the maximum encoded size of a stored text with its arguments.
const maxBytes = 2 << 10

// Fields returns the values of the two fields that store a text: the English text, and the translatable form.
// english is the English text of t, which the caller may have shortened. The translatable form is nil if t has
// no ID of its own, or is larger than maxBytes.
func Fields(english string, t *Text) (string, *Text) {
	if t.GetId() == "" || t.Id == quoteID || proto.Size(t) > maxBytes {
		return english, nil
	}
	return english, &Text{Id: t.Id, Text: english, Args: t.Args, Group: t.Group}
}
