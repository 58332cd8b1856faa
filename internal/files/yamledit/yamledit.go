// Package yamledit changes single values in the text of a YAML file. Everything else stays as it is: comments, blank
// lines, and the order of the keys.
package yamledit

import (
	"errors"
	"reflect"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/fanout-io/fanout/internal/files/textfile"
)

// ErrLayout means that the text has a layout that Set can't edit, for example because it uses anchors.
var ErrLayout = errors.New("the layout of the file is unusual")

// Set returns text with a new value for a key in a top-level section, such as the key "url" in the section
// "registry". An empty value removes the key.
//
// Set edits the text, and then verifies that the result decodes to the intended values. If it does not, Set
// returns ErrLayout.
func Set(text, section, key, value string) (string, error) {
	want := map[string]any{}
	doc := &yaml.Node{}
	valuesErr := yaml.Unmarshal([]byte(text), &want)
	nodesErr := yaml.Unmarshal([]byte(text), doc)
	if err := errors.Join(valuesErr, nodesErr); err != nil {
		return "", err
	}
	top := &yaml.Node{Kind: yaml.MappingNode}
	if len(doc.Content) > 0 {
		top = doc.Content[0]
	}

	// Make the same change in the decoded values and in the text. Both must have the same result.
	setDecoded(want, section, key, value)
	edited := edit(text, top, section, key, value)
	got := map[string]any{}
	if err := yaml.Unmarshal([]byte(edited), &got); err != nil || !reflect.DeepEqual(got, want) {
		return "", ErrLayout
	}
	return edited, nil
}

// setDecoded is like Set, for the decoded values of a file. It modifies values.
func setDecoded(values map[string]any, section, key, value string) {
	keys, ok := values[section].(map[string]any)
	if !ok {
		keys = map[string]any{}
		values[section] = keys
	}

	if value == "" {
		delete(keys, key)
	} else {
		keys[key] = value
	}
}

// edit returns the changed text. top is the parsed top-level mapping of text. If edit does not understand the
// layout, the result has wrong values, which Set detects.
func edit(text string, top *yaml.Node, section, key, value string) string {
	sectionKey, mapping := lookup(top, section)
	switch {
	case sectionKey == nil:
		return appendSection(text, section, key, value)
	case mapping.Kind == yaml.MappingNode && mapping.Style&yaml.FlowStyle != 0:
		return editFlow(text, mapping, key, value)
	default:
		return editBlock(text, sectionKey, mapping, key, value)
	}
}

// appendSection is like edit, for a section that does not exist yet.
func appendSection(text, section, key, value string) string {
	if value == "" {
		return text // there is no key to remove
	}
	if text != "" && !strings.HasSuffix(text, "\n") {
		text += "\n"
	}
	return text + section + ":\n  " + key + ": " + formatScalar(value) + "\n"
}

// editBlock is like edit, for a section that has one key per line, or is still empty. The nodes count lines
// from 1, so the line of a node n is lines[n.Line-1].
func editBlock(text string, sectionKey, mapping *yaml.Node, key, value string) string {
	lines := strings.SplitAfter(text, "\n")
	keyNode, valueNode := lookup(mapping, key)
	exists := keyNode != nil
	removes := value == ""
	switch {
	case !exists && removes:
		return text
	case !exists:
		after, indent := insertionPoint(sectionKey, mapping)
		if !strings.HasSuffix(lines[after-1], "\n") {
			lines[after-1] += "\n"
		}
		lines = slices.Insert(lines, after, indent+key+": "+formatScalar(value)+"\n")
	case removes:
		lines = slices.Delete(lines, keyNode.Line-1, lastLine(valueNode))
	case valueNode.Line != keyNode.Line:
		return text // a value on a later line is not supported
	default:
		lines[keyNode.Line-1] = replaceValue(lines[keyNode.Line-1], valueNode, value)
	}
	return strings.Join(lines, "")
}

// insertionPoint returns the line after which a new key of a section belongs, and the key's indentation. It
// chooses the last line that has a key with a scalar, or else the line of the section's own key. Lines count
// from 1.
func insertionPoint(sectionKey, mapping *yaml.Node) (after int, indent string) {
	after = sectionKey.Line
	indent = "  "
	for i := 0; i+1 < len(mapping.Content); i += 2 {
		entryKey := mapping.Content[i]
		entryValue := mapping.Content[i+1]
		indent = strings.Repeat(" ", entryKey.Column-1)
		if entryValue.Kind == yaml.ScalarNode && entryValue.Line == entryKey.Line {
			after = entryValue.Line
		}
	}
	return after, indent
}

// replaceValue replaces the value in a line, and keeps the comment after it.
func replaceValue(line string, old *yaml.Node, value string) string {
	start := columnOffset(line, old.Column)
	before := line[:start]
	rest := line[start:]

	// The old value ends before the comment, and before any white space.
	commentAt := len(rest)
	if old.LineComment != "" {
		commentAt = max(strings.LastIndex(rest, old.LineComment), 0)
	}
	oldValue := strings.TrimRight(rest[:commentAt], " \t\r\n")
	after := rest[len(oldValue):]

	if !strings.HasSuffix(before, " ") {
		before += " "
	}
	return before + formatScalar(value) + after
}

// editFlow is like edit, for a section that is written in braces, such as {url: x}. It modifies mapping, and
// replaces the braces and their content with the encoded mapping. If it can't make the change, it returns text
// unchanged, and Set then returns ErrLayout.
func editFlow(text string, mapping *yaml.Node, key, value string) string {
	start := nodeOffset(text, mapping)
	end := endOfBraces(text, start)
	if strings.Contains(text[start:end], " #") { // a comment would get lost
		return text
	}

	keyNode, valueNode := lookup(mapping, key)
	exists := keyNode != nil
	removes := value == ""
	switch {
	case !exists && !removes: // add the key
		mapping.Content = append(mapping.Content, &yaml.Node{Kind: yaml.ScalarNode, Value: key}, textfile.TextNode(value))
	case exists && !removes: // replace the value
		*valueNode = *textfile.TextNode(value)
	case exists && removes: // remove the key and its value
		i := slices.Index(mapping.Content, keyNode)
		mapping.Content = slices.Delete(mapping.Content, i, i+2)
	}

	removeComments(mapping) // a comment after the braces stays in the text
	out, err := yaml.Marshal(mapping)
	if err != nil {
		return text
	}
	return text[:start] + strings.TrimSpace(string(out)) + text[end:]
}

// endOfBraces returns the offset after the brace that closes the brace at start, or len(text) if there is
// none.
func endOfBraces(text string, start int) int {
	depth := 0
	quote := rune(0) // the quotation mark that is open, or 0
	for i, r := range text[start:] {
		switch {
		case quote != 0:
			isEscaped := quote == '"' && text[start+i-1] == '\\'
			if r == quote && !isEscaped {
				quote = 0
			}
		case r == '"' || r == '\'':
			quote = r
		case r == '{' || r == '[':
			depth++
		case r == '}' || r == ']':
			depth--
			if depth == 0 {
				return start + i + 1
			}
		}
	}
	return len(text)
}

func removeComments(n *yaml.Node) {
	n.HeadComment = ""
	n.LineComment = ""
	n.FootComment = ""
	for _, c := range n.Content {
		removeComments(c)
	}
}

// lookup returns the nodes of a key and of its value in a mapping. Both are nil if the key is missing.
func lookup(mapping *yaml.Node, key string) (keyNode, valueNode *yaml.Node) {
	for i := 0; mapping.Kind == yaml.MappingNode && i+1 < len(mapping.Content); i += 2 {
		if mapping.Content[i].Value == key {
			return mapping.Content[i], mapping.Content[i+1]
		}
	}
	return nil, nil
}

// lastLine returns the last line in which n or one of its descendants begins.
func lastLine(n *yaml.Node) int {
	last := n.Line
	for _, c := range n.Content {
		last = max(last, lastLine(c))
	}
	return last
}

// nodeOffset returns the byte offset in text at which n begins.
func nodeOffset(text string, n *yaml.Node) int {
	lines := strings.SplitAfter(text, "\n")
	offset := 0
	for _, line := range lines[:n.Line-1] {
		offset += len(line)
	}
	return offset + columnOffset(lines[n.Line-1], n.Column)
}

// columnOffset returns the byte offset of a column in a line. Columns count characters from 1.
func columnOffset(line string, column int) int {
	for i := range line {
		column--
		if column == 0 {
			return i
		}
	}
	return len(line)
}

// formatScalar encodes a string as YAML, with quotes if it needs them.
func formatScalar(value string) string {
	out, err := yaml.Marshal(value)
	if err != nil { // encoding a string never fails
		return value
	}
	return strings.TrimSuffix(string(out), "\n")
}
