package config

import (
	"errors"
	"fmt"
	"reflect"
	"regexp"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/fanout-io/fanout/internal/files/textfile"
)

// This file turns the errors of the YAML decoder into messages that name the key and say what to write.

// The YAML decoder returns its errors only as text. These patterns extract the line number and the details
// from that text.
var (
	unknownFieldMessage = regexp.MustCompile(`^line (\d+): field (.*) not found in type `)
	wrongTypeMessage    = regexp.MustCompile("(?s)^line (\\d+): cannot unmarshal (!!\\S+)(?: `(.*)`)? into (\\S+)$")
	otherMessage        = regexp.MustCompile(`(?s)^line (\d+): (.*)$`)
)

// expectedByType maps the name of a Go type to a description of what the user should write for it. Other
// types, such as the sections of the file, get a general description: see describeExpected.
var expectedByType = map[string]string{
	"time.Duration":     "a duration; write one such as 5m",
	"string":            "a string; write one, in quotes if necessary",
	"[]string":          "a list; write one such as [a, b]",
	"map[string]string": "a mapping of names to values; write one such as {name: value}",
	"int":               "a whole number; write one such as 2",
	"bool":              "a boolean; write true or false",
	"config.Rate":       "a rate; write unlimited, or a number with bps, kbps, Mbps or Gbps, such as 200Mbps",
	"[]config.Rename":   `a list of rules; write one such as [{match: "library/**", as: "mirror/**"}]`,
	"config.Rename":     `a rule; write one such as {match: "library/**", as: "mirror/**"}`,
	"config.Size":       "a size; write a number of bytes, or one with MB, GB, MiB or GiB, such as 20GiB",
}

// decodeError translates an error of the YAML decoder into the format of this package's errors, which is
// "name:line: key: problem; fix". name is the name of the file.
func decodeError(name string, doc *yaml.Node, err error) error {
	var typeErr *yaml.TypeError
	if !errors.As(textfile.Shorten(err), &typeErr) {
		line, what := textfile.YAMLError(err)
		if line == 0 { // The line is unknown.
			return fmt.Errorf("%s: is not valid YAML: %s", name, what)
		}
		return fmt.Errorf("%s:%d: is not valid YAML: %s", name, line, what)
	}

	errs := make([]error, 0, len(typeErr.Errors))
	for _, msg := range typeErr.Errors {
		errs = append(errs, translateMessage(name, doc, msg))
	}
	return errors.Join(errs...)
}

// translateMessage translates one message of a yaml.TypeError. The decoder does not report the path of the key,
// so the path is looked up in doc.
func translateMessage(name string, doc *yaml.Node, msg string) error {
	if m := unknownFieldMessage.FindStringSubmatch(msg); m != nil {
		line := m[1]
		field := m[2]
		path := findPath(doc, func(_ string, key, _ *yaml.Node) bool {
			return strconv.Itoa(key.Line) == line && key.Value == field
		})
		if path == "" {
			path = field
		}
		return fmt.Errorf("%s:%s: unknown key %s; remove it, or check its spelling", name, line, path)
	}

	if m := wrongTypeMessage.FindStringSubmatch(msg); m != nil {
		return translateWrongType(name, doc, m)
	}

	if m := otherMessage.FindStringSubmatch(msg); m != nil {
		line := m[1]
		text := m[2]
		if strings.Contains(text, "already defined at line") {
			text += "; keep one of them"
		}
		return fmt.Errorf("%s:%s: %s", name, line, text)
	}
	return fmt.Errorf("%s: %s", name, msg)
}

// maxQuotedValue is the length in bytes from which an error quotes only the start of a value.
const maxQuotedValue = 100

// translateWrongType returns the error for a value of the wrong type. m contains the submatches of
// wrongTypeMessage.
func translateWrongType(name string, doc *yaml.Node, m []string) error {
	line := m[1]
	tag := m[2]
	valueStart := strings.TrimSuffix(m[3], "...") // The decoder shortens a long value.
	goType := m[4]
	if goType == "config.Config" {
		return fmt.Errorf("%s:%s: the file is not a mapping; write keys such as site and group, each on its own line",
			name, line)
	}

	// Find the key and the value that the message describes.
	var found *yaml.Node
	path := findPath(doc, func(path string, _, node *yaml.Node) bool {
		matchesMessage := strconv.Itoa(node.Line) == line && node.ShortTag() == tag && strings.HasPrefix(node.Value, valueStart)
		if !matchesMessage || !keyHasType(path, goType) {
			return false
		}
		found = node
		return true
	})

	value := valueStart
	if found != nil && len(found.Value) < maxQuotedValue {
		value = found.Value
	}
	return fmt.Errorf("%s:%s: %s: %s is not %s", name, line, path, describeActual(tag, value), describeExpected(goType))
}

// describeActual describes the value that the user has written, given its YAML tag and its text.
func describeActual(tag, value string) string {
	switch tag {
	case "!!seq":
		return "a list"
	case "!!map":
		return "a mapping"
	}
	return strconv.Quote(value)
}

// describeExpected describes what the user should write for a Go type.
func describeExpected(goType string) string {
	if expected, ok := expectedByType[goType]; ok {
		return expected
	}
	if strings.HasPrefix(goType, "[]") {
		return "a list; begin each of its entries with '- '"
	}
	return "a mapping; write the keys that belong under it"
}

// findPath walks the YAML tree below n, and returns the dotted path of the first key for which match returns
// true. It returns "" if there is no such key. For an item of a list, match gets the path of the list and an
// empty key.
func findPath(n *yaml.Node, match func(path string, key, value *yaml.Node) bool) string {
	return findPathBelow("" /* prefix */, n, match)
}

// findPathBelow implements findPath. prefix is the path of n followed by a dot, or empty at the top of the
// tree.
func findPathBelow(prefix string, n *yaml.Node, match func(path string, key, value *yaml.Node) bool) string {
	n = unwrapDocument(n)
	switch n.Kind {
	case yaml.SequenceNode:
		path := strings.TrimSuffix(prefix, ".")
		for _, item := range n.Content {
			if match(path, &yaml.Node{}, item) {
				return path
			}
			if below := findPathBelow(prefix, item, match); below != "" {
				return below
			}
		}
	case yaml.MappingNode:
		// The content of a mapping alternates between keys and values.
		for i := 0; i+1 < len(n.Content); i += 2 {
			key := n.Content[i]
			value := n.Content[i+1]
			path := prefix + key.Value
			if match(path, key, value) {
				return path
			}
			if below := findPathBelow(path+".", value, match); below != "" {
				return below
			}
		}
	}
	return ""
}

// unwrapDocument returns the top-level value of a YAML document. It returns any other node as it is.
func unwrapDocument(n *yaml.Node) *yaml.Node {
	if n.Kind == yaml.DocumentNode && len(n.Content) > 0 {
		return n.Content[0]
	}
	return n
}

// keyHasType reports whether the configuration key at the dotted path has the Go type typeName. For a list or
// a map, the type of its elements also matches.
func keyHasType(path, typeName string) bool {
	t, ok := typeOfKey(path)
	if !ok {
		return false
	}

	// Names and Renames are strings, but are decoded through slices. The decoder's messages name these slices.
	switch t {
	case reflect.TypeFor[Names]():
		t = reflect.TypeFor[[]string]()
	case reflect.TypeFor[Renames]():
		t = reflect.TypeFor[[]Rename]()
	}

	// Sections (structs) and durations, rates and sizes (Int64) have no elements, so the whole name must match.
	if t.Kind() == reflect.Struct || t.Kind() == reflect.Int64 {
		return t.String() == typeName
	}
	// The name of a list or a map ends with that of its elements, so "[]string" matches both itself and "string".
	return strings.HasSuffix(t.String(), typeName)
}

// typeOfKey returns the type of the field of Config that holds the key at a dotted path. It reports false for an
// unknown key.
func typeOfKey(path string) (reflect.Type, bool) {
	t := reflect.TypeFor[Config]()
	for _, key := range strings.Split(path, ".") {
		// A path has no indexes, so the key after a list belongs to the elements of that list.
		if t.Kind() == reflect.Slice && t.Elem().Kind() == reflect.Struct {
			t = t.Elem()
		}
		if t.Kind() != reflect.Struct {
			break // The rest of the path is not a field, but the key of a map, for example.
		}

		field, ok := fieldWithYAMLKey(t, key)
		if !ok {
			return nil, false
		}
		t = field.Type
	}
	return t, true
}

// fieldWithYAMLKey returns the field of a struct whose yaml tag names the given key.
func fieldWithYAMLKey(structType reflect.Type, key string) (reflect.StructField, bool) {
	return structType.FieldByNameFunc(func(fieldName string) bool {
		field, _ := structType.FieldByName(fieldName)
		keyInTag, _, _ := strings.Cut(field.Tag.Get("yaml"), ",")
		return keyInTag == key
	})
}

// wrongTypeError returns the error for a value that doesn't fit the named type of this package. It imitates
// the decoder's own message, so that translateMessage recognizes it.
func wrongTypeError(n *yaml.Node, typeName string) error {
	msg := fmt.Sprintf("line %d: cannot unmarshal %s `%s` into config.%s", n.Line, n.ShortTag(), n.Value, typeName)
	return &yaml.TypeError{Errors: []string{msg}}
}
