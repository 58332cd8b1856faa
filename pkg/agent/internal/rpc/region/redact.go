package region

import (
	"regexp"
	"slices"

	"google.golang.org/protobuf/reflect/protoreflect"
)

// Hidden stands in a text for a group or a site of another region.
const Hidden = "[another region]"

// textFields are the fields that have words for people.
var textFields = []protoreflect.Name{"answer", "detail", "error", "mend", "message", "notes", "reason", "summary", "text"}

// namePattern matches a group or a site. It matches a ref or an address as a whole, so that a tag is not taken for a site.
var namePattern = regexp.MustCompile(`[\w-]+([./:@][\w-]+)*`)

// Redact replaces the groups and sites of other regions in a text.
func (r *Region) Redact(text string) string {
	return namePattern.ReplaceAllStringFunc(text, func(word string) string {
		if r.isForeign[word] {
			return Hidden
		}
		return word
	})
}

// redactFields is Redact for all texts in a message.
func (r *Region) redactFields(m protoreflect.Message) {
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

func (r *Region) redactValue(field protoreflect.FieldDescriptor, value protoreflect.Value) protoreflect.Value {
	switch {
	case field.Kind() == protoreflect.MessageKind:
		r.redactFields(value.Message())
	case field.Kind() == protoreflect.StringKind && slices.Contains(textFields, field.Name()):
		return protoreflect.ValueOfString(r.Redact(value.String()))
	}
	return value
}
