package region

import (
	"regexp"
	"slices"

	"google.golang.org/protobuf/reflect/protoreflect"
)

// Hidden is the placeholder that replaces a group or a site of another region in a text.
const Hidden = "[another region]"

// textFields are the names of the protobuf fields that contain text for people. Only these fields are
// redacted.
var textFields = []protoreflect.Name{"answer", "detail", "error", "mend", "message", "notes", "reason", "summary", "text"}

// namePattern matches a word that may be a group or a site. It matches a ref or an address as a whole, so that
// a tag is not mistaken for a site.
var namePattern = regexp.MustCompile(`[\w-]+([./:@][\w-]+)*`)

// Redact replaces the groups and sites of other regions in a text with Hidden.
func (r *Region) Redact(text string) string {
	return namePattern.ReplaceAllStringFunc(text, func(word string) string {
		if r.isForeign[word] {
			return Hidden
		}
		return word
	})
}

// redactFields limits the reasons in a message and in its nested messages, and applies Redact to their text
// fields. It works in place, and skips maps.
func (r *Region) redactFields(m protoreflect.Message) {
	r.limitReasonFields(m.Interface())

	m.Range(func(field protoreflect.FieldDescriptor, value protoreflect.Value) bool {
		switch {
		case field.IsMap():
		case field.IsList():
			for i := range value.List().Len() {
				value.List().Set(i, r.redactValue(field, value.List().Get(i)))
			}
		default:
			m.Set(field, r.redactValue(field, value))
		}
		return true
	})
}

// redactValue returns the redacted form of the value of a field, or of one element of a list. It changes a
// nested message in place.
func (r *Region) redactValue(field protoreflect.FieldDescriptor, value protoreflect.Value) protoreflect.Value {
	switch {
	case field.Kind() == protoreflect.MessageKind:
		r.redactFields(value.Message())
	case field.Kind() == protoreflect.StringKind && slices.Contains(textFields, field.Name()):
		return protoreflect.ValueOfString(r.Redact(value.String()))
	}
	return value
}
