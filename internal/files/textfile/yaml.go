package textfile

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"
)

// syntaxError splits an error of the YAML decoder into its line number, which is optional, and its message.
var syntaxError = regexp.MustCompile(`^(?:yaml: )?(?:line (\d+): )?(.*)$`)

// YAMLError returns the line and the message of a syntax error of the YAML decoder. The line is 0 if it is
// unknown. Some messages get a hint about the fix.
func YAMLError(err error) (line int, message string) {
	m := syntaxError.FindStringSubmatch(err.Error())
	if m == nil {
		return 0, err.Error()
	}
	line, _ = strconv.Atoi(m[1]) // a missing number gives 0
	message = m[2]
	if !strings.HasPrefix(message, "did not find expected") {
		return line, message
	}

	// These messages come from the decoder's parser. It counts lines from 0, unlike the rest of the decoder.
	line++
	switch {
	case strings.HasSuffix(message, "key"): // "did not find expected key"
		message += "; check the indentation of this line and the next"
	case strings.Contains(message, "or"): // as in "did not find expected ',' or ']'"
		message += "; close the bracket that was opened there"
	}
	return line, message
}

const (
	// maxExpanded limits the size of a document in which each alias is replaced by its value. No file of 1 MiB
	// reaches the limit without aliases.
	maxExpanded = 16 << 20
	// valueBytes is the size that each value counts toward maxExpanded in addition to its text.
	valueBytes = 8
	// maxKeys limits the keys of a mapping, since the decoder compares each key with all others.
	maxKeys = 4096
)

// ParseYAML returns the text of a file as UTF-8, and its first YAML document. It refuses a document that would
// take excessive time or memory to decode (see FindUndecodable).
func ParseYAML(data []byte) (text []byte, doc *yaml.Node, err error) {
	text, invalid := Decode(data)
	if invalid != nil {
		return nil, nil, lineError(invalid)
	}

	doc = &yaml.Node{}
	if err := yaml.Unmarshal(text, doc); err != nil {
		// Prefer an explanation of the mistake to the decoder's own error.
		if invalid := cmp.Or(FindUnquoted(text), FindLookalike(text)); invalid != nil {
			return nil, nil, lineError(invalid)
		}
		return nil, nil, err
	}

	if invalid := FindUndecodable(doc); invalid != nil {
		return nil, nil, lineError(invalid)
	}
	return text, doc, nil
}

// lineError returns the error for an invalid line.
func lineError(invalid *InvalidLine) error {
	return fmt.Errorf("line %d: %s", invalid.Line, invalid.Text)
}

// FindOversized returns the line at which aliases make a document larger than maxExpanded, or nil if they do not.
func FindOversized(doc *yaml.Node) *InvalidLine {
	_, invalid := expandedSize(doc, map[*yaml.Node]int{})
	return invalid
}

// expandedSize returns the size that n has if each alias is replaced by its value. It stops at the line at which
// the size exceeds maxExpanded, and returns that line instead.
//
// It stores the size of each node with an anchor in anchorSizes. An anchor comes before its aliases, so its size
// is known when an alias needs it.
func expandedSize(n *yaml.Node, anchorSizes map[*yaml.Node]int) (int, *InvalidLine) {
	size := valueBytes + len(n.Value)
	if n.Alias != nil {
		size += anchorSizes[n.Alias]
	}

	for _, child := range n.Content {
		childSize, invalid := expandedSize(child, anchorSizes)
		if invalid != nil {
			return 0, invalid
		}
		size += childSize
		if size > maxExpanded {
			return 0, &InvalidLine{child.Line, fmt.Sprintf("aliases expand to more than %d MiB; use fewer", maxExpanded>>20)}
		}
	}

	if n.Anchor != "" {
		anchorSizes[n] = size
	}
	return size, nil
}

// FindUndecodable returns the first mistake in a document that would cost the YAML decoder much time or memory,
// or nil if there is none. For example, the decoder reports n² errors for a key that is repeated n times.
func FindUndecodable(doc *yaml.Node) *InvalidLine {
	return cmp.Or(FindOversized(doc), findInvalidKeys(doc))
}

// findInvalidKeys returns the first repeated key in or below n, or the first mapping with more than maxKeys
// keys. It returns nil if there is neither.
func findInvalidKeys(n *yaml.Node) *InvalidLine {
	if n.Kind == yaml.MappingNode {
		lines := map[string]int{}
		for i := 0; i < len(n.Content); i += 2 {
			key := n.Content[i]
			if first, isRepeated := lines[key.Value]; isRepeated {
				return &InvalidLine{key.Line, fmt.Sprintf("mapping key %.80q already defined at line %d; keep one of them",
					key.Value, first)}
			}
			lines[key.Value] = key.Line
			if len(lines) > maxKeys {
				return &InvalidLine{n.Line, fmt.Sprintf("has more than %d keys; check that this is the right file", maxKeys)}
			}
		}
	}

	for _, child := range n.Content {
		if invalid := findInvalidKeys(child); invalid != nil {
			return invalid
		}
	}
	return nil
}

// MaxErrors is the largest number of errors that are reported about one file.
const MaxErrors = 100

// Shorten cuts the list in a yaml.TypeError to MaxErrors entries. It returns other errors unchanged.
func Shorten(err error) error {
	typeErr := new(yaml.TypeError)
	if errors.As(err, &typeErr) && len(typeErr.Errors) > MaxErrors {
		shown := slices.Clone(typeErr.Errors[:MaxErrors])
		return &yaml.TypeError{Errors: append(shown, "more errors are not shown")}
	}
	return err
}
