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

// The YAML decoder returns its errors only as text. These patterns extract the line number and the details
// from that text.
var (
	unknownFieldMessage = regexp.MustCompile(`^line (\d+): field (.*) not found in type `)
	wrongTypeMessage    = regexp.MustCompile("(?s)^line (\\d+): cannot unmarshal (!!\\S+)(?: `(.*)`)? into (\\S+)$")
	otherMessage        = regexp.MustCompile(`(?s)^line (\d+): (.*)$`)
)

// expectedByType maps the name of a Go type to a description of what the user should write for it. It does not
// contain the structs whose keys contain other keys.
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
		if line == 0 { // unknown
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

func translateMessage(name string, doc *yaml.Node, msg string) error {
	if m := unknownFieldMessage.FindStringSubmatch(msg); m != nil {
		path := findPath(doc, func(_ string, key, _ *yaml.Node) bool { return strconv.Itoa(key.Line) == m[1] && key.Value == m[2] })
		if path == "" {
			path = m[2]
		}
		return fmt.Errorf("%s:%s: unknown key %s; remove it, or check its spelling", name, m[1], path)
	}
	if m := wrongTypeMessage.FindStringSubmatch(msg); m != nil {
		line := m[1]
		tag := m[2]
		value := strings.TrimSuffix(m[3], "...")
		into := m[4]
		path := findPath(doc, func(path string, _, v *yaml.Node) bool {
			found := strconv.Itoa(v.Line) == line && v.ShortTag() == tag && strings.HasPrefix(v.Value, value) && keyHasType(path, into)
			if found && len(v.Value) < 100 {
				value = v.Value // the decoder shortens it
			}
			return found
		})
		if into == "config.Config" {
			return fmt.Errorf("%s:%s: the file is not a mapping; write keys such as site and group, each on its own line", name, line)
		}
		what := map[string]string{"!!seq": "a list", "!!map": "a mapping"}[tag]
		if what == "" {
			what = strconv.Quote(value)
		}
		want := expectedByType[into]
		if want == "" && strings.HasPrefix(into, "[]") {
			want = "a list; begin each of its entries with '- '"
		} else if want == "" {
			want = "a mapping; write the keys that belong under it"
		}
		return fmt.Errorf("%s:%s: %s: %s is not %s", name, line, path, what, want)
	}
	if m := otherMessage.FindStringSubmatch(msg); m != nil {
		if strings.Contains(m[2], "already defined at line") {
			m[2] += "; keep one of them"
		}
		return fmt.Errorf("%s:%s: %s", name, m[1], m[2])
	}
	return fmt.Errorf("%s: %s", name, msg)
}

// findPath walks the YAML tree below n, and returns the dotted path of the first key for which match returns
// true. It returns "" if there is no such key. For an item of a list, match gets the path of the list and an
// empty key.
func findPath(n *yaml.Node, match func(path string, key, value *yaml.Node) bool) string {
	return findPathBelow("", n, match)
}

// findPathBelow implements findPath. prefix is the path of n followed by a dot, or empty at the top of the
// tree.
func findPathBelow(prefix string, n *yaml.Node, match func(path string, key, value *yaml.Node) bool) string {
	if n.Kind == yaml.DocumentNode && len(n.Content) > 0 {
		n = n.Content[0]
	}

	if n.Kind == yaml.SequenceNode {
		for _, value := range n.Content {
			if path := strings.TrimSuffix(prefix, "."); match(path, &yaml.Node{}, value) {
				return path
			}
			if below := findPathBelow(prefix, value, match); below != "" {
				return below
			}
		}
	}

	// The content of a mapping alternates between keys and values.
	for i := 0; n.Kind == yaml.MappingNode && i+1 < len(n.Content); i += 2 {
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
	return ""
}

// keyHasType reports whether the configuration key at the dotted path has the Go type typeName. For a list or
// a map, the type of its elements also matches.
func keyHasType(path, typeName string) bool {
	t := reflect.TypeFor[Config]()
	for _, name := range strings.Split(path, ".") {
		if t.Kind() == reflect.Slice && t.Elem().Kind() == reflect.Struct {
			t = t.Elem()
		}
		if t.Kind() != reflect.Struct {
			break
		}

		field, ok := t.FieldByNameFunc(func(f string) bool {
			sf, _ := t.FieldByName(f)
			key, _, _ := strings.Cut(sf.Tag.Get("yaml"), ",")
			return key == name
		})
		if !ok {
			return false
		}
		t = field.Type
	}

	// These types are decoded as other types, and the decoder's messages name those.
	switch t { // these are decoded as another type
	case reflect.TypeFor[Names]():
		t = reflect.TypeFor[[]string]()
	case reflect.TypeFor[Renames]():
		t = reflect.TypeFor[[]Rename]()
	}
	return t.String() == typeName || t.Kind() != reflect.Struct && t.Kind() != reflect.Int64 && strings.HasSuffix(t.String(), typeName)
}

// wrongTypeError returns the error for a value that doesn't fit the named type of this package. It imitates
// the decoder's own message, so that translateMessage recognizes it.
func wrongTypeError(n *yaml.Node, typeName string) error {
	return &yaml.TypeError{Errors: []string{fmt.Sprintf("line %d: cannot unmarshal %s `%s` into config.%s", n.Line, n.ShortTag(), n.Value, typeName)}}
}
