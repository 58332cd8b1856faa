package region

import (
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/internal/text/storedtext"
)

// This file takes other regions out of reasons. Commands, the web page and notifications all use LimitSentence.

// anotherRegion is the translatable form of Hidden.
var anotherRegion = sentence.New("another-region", "[another region]")

// reasonFields are the names of the protobuf fields that may contain the reason of a rollout. The translatable form
// of such a field has the same name with the ending "_sentence".
var reasonFields = []protoreflect.Name{"answer", "message", "reason", "summary"}

// replacement describes a part of a reason that was hidden, by its English text before and after.
type replacement struct {
	before, after string
}

// LimitSentence returns a reason without its parts about other regions. It returns s itself if there are none.
//
// A part that carries a group is replaced as a whole. A reason from before feature level 12 carries none, and neither
// do the words of a person. Such a text is cut after the first name of another region, because the details follow it.
func (r *Region) LimitSentence(s *sentence.Sentence) *sentence.Sentence {
	limited, _ := r.hideParts(s)
	if cut := r.cutAtOtherRegion(limited.GetText()); cut != limited.GetText() {
		return sentence.Quote(cut)
	}
	return limited
}

// hideParts replaces the parts of s that are about other regions, and cuts its quotes. It also returns the
// replacements, which the caller must apply to the text of the sentence that contains s.
func (r *Region) hideParts(s *sentence.Sentence) (*sentence.Sentence, []replacement) {
	if r.isOtherRegion(s.GetGroup()) {
		return anotherRegion, []replacement{{before: s.GetText(), after: Hidden}}
	}

	if words, isQuote := sentence.Quoted(s); isQuote {
		cut := r.cutAtOtherRegion(words)
		if cut == words {
			return s, nil
		}
		return sentence.Quote(cut), []replacement{{before: words, after: cut}}
	}

	var args []*sentence.Sentence
	var all []replacement
	for _, arg := range s.GetArgs() {
		limitedArg, replacements := r.hideParts(arg)
		args = append(args, limitedArg)
		all = append(all, replacements...)
	}
	if len(all) == 0 {
		return s, nil
	}

	limited := &sentence.Sentence{Id: s.GetId(), Text: s.GetText(), Args: args, Group: s.GetGroup()}
	for _, hidden := range all {
		limited.Text = hidden.applyTo(limited.Text)
	}
	return limited, all
}

// applyTo replaces the part in a text. The catalog shortens long texts, so an ellipsis may stand for the end of the part.
func (p replacement) applyTo(text string) string {
	if strings.Contains(text, p.before) {
		return strings.Replace(text, p.before, p.after, 1)
	}

	end := strings.LastIndex(text, "…")
	for i := range end {
		if strings.HasPrefix(p.before, text[i:end]) {
			return text[:i] + p.after + strings.TrimPrefix(text[end:], "…")
		}
	}
	return text
}

// isOtherRegion reports whether a group is neither in the region nor above it. Unlike isForeign, it also knows
// the groups that have left the catalog. It reports false for an empty path.
func (r *Region) isOtherRegion(group string) bool {
	if group == "" || r.includes(group) {
		return false
	}
	isBelow := func(g *catalogv1.Group) bool { return grouppath.Within(g.GetPath(), group) }
	return !slices.ContainsFunc(r.groups, isBelow)
}

// cutAtOtherRegion replaces the first name of another region in a text, and all that follows it, with Hidden.
func (r *Region) cutAtOtherRegion(text string) string {
	for _, match := range namePattern.FindAllStringIndex(text, -1) {
		start, end := match[0], match[1]
		if r.isForeign[text[start:end]] {
			return text[:start] + Hidden
		}
	}
	return text
}

// limitReason is LimitSentence for a stored reason. text is its English text, and why is its translatable form,
// which may be nil.
func (r *Region) limitReason(text string, why *storedtext.Text) (string, *storedtext.Text) {
	limited := r.LimitSentence(sentence.Stored(text, why))
	return storedtext.Fields(limited.GetText(), sentence.ToStore(limited))
}

// limitReasonFields limits the reasons in the fields of one message, in place. It does not visit nested messages.
func (r *Region) limitReasonFields(message proto.Message) {
	if stored, hasWhy := message.(storedtext.Reasoned); hasWhy {
		text, why := r.limitReason(stored.GetReason(), stored.GetWhy())
		setReason(message, "reason", text, "why", why)
		return
	}

	m := message.ProtoReflect()
	fields := m.Descriptor().Fields()
	for _, name := range reasonFields {
		field := fields.ByName(name)
		if !isSingleString(field) {
			continue
		}

		var translatable *sentence.Sentence
		sentenceName := name + "_sentence"
		if sentenceField := fields.ByName(sentenceName); sentenceField != nil {
			translatable, _ = m.Get(sentenceField).Message().Interface().(*sentence.Sentence)
		}

		reason := sentence.Of(m.Get(field).String(), translatable)
		text, limited := sentence.Fields(r.LimitSentence(reason))
		setReason(message, name, text, sentenceName, limited)
	}
}

// isSingleString reports whether a field exists, and holds one string.
func isSingleString(field protoreflect.FieldDescriptor) bool {
	return field != nil && field.Kind() == protoreflect.StringKind && !field.IsList()
}

// setReason sets the two fields of a message that hold a reason: its English text, and its translatable form.
// The message may lack the second field, and form may be a nil pointer.
func setReason(message proto.Message, textName protoreflect.Name, text string, formName protoreflect.Name, form proto.Message) {
	m := message.ProtoReflect()
	fields := m.Descriptor().Fields()
	m.Set(fields.ByName(textName), protoreflect.ValueOfString(text))

	formField := fields.ByName(formName)
	switch {
	case formField == nil:
	case form.ProtoReflect().IsValid():
		// Sentences are shared, and redactFields changes this one in place.
		m.Set(formField, protoreflect.ValueOfMessage(proto.Clone(form).ProtoReflect()))
	default:
		m.Clear(formField)
	}
}
