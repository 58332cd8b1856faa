package plan

import (
	"errors"
	"fmt"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/fanout-io/fanout/internal/text/duration"
	"github.com/fanout-io/fanout/internal/text/phrase"
)

// maxTextBytes is the largest length of names, labels and addresses. The catalog has the same limit.
const maxTextBytes = 512

// maxKeys is the largest number of keys in a mapping, known or unknown.
const maxKeys = 256

var (
	// namePattern matches the name of a document or a wave.
	namePattern = regexp.MustCompile(`^[a-z0-9]([a-z0-9._-]{0,61}[a-z0-9])?$`)
	// plainKeyPattern matches the keys that errors display without quotes.
	plainKeyPattern = regexp.MustCompile(`^[A-Za-z0-9_/<-]{1,80}$`)
)

// value is a YAML node with its position in a file. Its methods each read the node as one type. If the node is
// invalid, they add an error to the source and return false or a zero value, so that the caller can continue and
// find more errors.
//
// Many methods have a parameter fix. It is the advice that ends their errors, such as "write a list of groups".
type value struct {
	src *source
	// key is the path of the value, such as spec.waves[0].soak.
	key string
	// line is the line that errors name. For a mapping or a list under a key, it is the line of that key.
	line int
	node *yaml.Node
}

// newValue returns the value for a node, and follows an alias. line is the line of the node's key, or noLine
// if it has none.
func newValue(src *source, key string, line int, n *yaml.Node) value {
	if n.Kind == yaml.AliasNode {
		n = n.Alias
	}
	// A mapping or a list usually begins in the line below its key, so it keeps the line of the key.
	if n.Kind == yaml.ScalarNode || line == noLine {
		line = n.Line
	}
	return value{src: src, key: key, line: line, node: n}
}

// fail adds an error about v. Its text should be the problem, a semicolon, and the fix.
func (v value) fail(format string, args ...any) { v.src.fail(v.line, v.key, format, args...) }

// childKey returns the path of a key below v. The name comes from the file and can be any text, so it is
// quoted if necessary.
func (v value) childKey(name string) string {
	if !plainKeyPattern.MatchString(name) {
		name = quote(name)
	}
	if v.key == "" {
		return name
	}
	return v.key + "." + name
}

// display returns the value for use in errors.
func (v value) display() string {
	switch {
	case v.node.Kind == yaml.MappingNode:
		return "a mapping"
	case v.node.Kind == yaml.SequenceNode:
		return "a list"
	case isNull(v.node):
		return "nothing"
	}
	return quote(v.node.Value)
}

// maxQuoted is the length to which errors shorten a text from a file.
const maxQuoted = 80

// quote quotes a text from a file for an error, and shortens a long text.
func quote(s string) string { return strconv.Quote(phrase.Clip(s, maxQuoted)) }

// pair is a key of a mapping and its value.
type pair struct {
	name string
	value
}

// pairs reads a mapping with any keys, and returns its entries in their order. An entry with a duplicate or
// invalid key is an error, and is left out.
func (v value) pairs(fix string) ([]pair, bool) {
	if v.src.isFull() {
		return nil, false
	}
	if v.node.Kind != yaml.MappingNode {
		v.fail("%s is not a mapping; %s", v.display(), fix)
		return nil, false
	}
	// Content has two nodes for each key: the key and its value.
	if n := len(v.node.Content) / 2; n > maxKeys {
		v.fail("has %d keys; at most %d are allowed", n, maxKeys)
		return nil, false
	}

	var out []pair
	lines := map[string]int{}
	for i := 0; i+1 < len(v.node.Content); i += 2 { // the keys and the values alternate
		keyNode := v.node.Content[i]
		valueNode := v.node.Content[i+1]
		if keyNode.Kind == yaml.AliasNode {
			keyNode = keyNode.Alias
		}

		name := keyNode.Value
		switch {
		case keyNode.Kind == yaml.ScalarNode && keyNode.ShortTag() == "!!merge":
			v.src.fail(keyNode.Line, v.childKey(name),
				"YAML merge keys are not supported; write the keys, or an alias for each value")
			continue
		case !isString(keyNode):
			v.src.fail(keyNode.Line, v.key, "has a key that is not a string; write the key in quotes")
			continue
		}
		if first, twice := lines[name]; twice {
			v.src.fail(keyNode.Line, v.childKey(name), "is already set in line %d; keep one of them", first)
			continue
		}

		lines[name] = keyNode.Line
		out = append(out, pair{name, newValue(v.src, v.childKey(name), keyNode.Line, valueNode)})
	}
	return out, true
}

// object is a mapping with known keys.
type object struct {
	value
	keys map[string]value
}

// object reads a mapping that may have only the known keys. Any other key is an error, and is left out.
func (v value) object(known ...string) (object, bool) {
	fix := "write keys such as " + strings.Join(known, ", ")
	if len(known) == 1 {
		fix = "write the key " + known[0] + " under it"
	}
	pairs, ok := v.pairs(fix)
	if !ok {
		return object{}, false // it has no keys, so get and has are safe to call
	}

	o := object{v, map[string]value{}}
	for _, p := range pairs {
		if !slices.Contains(known, p.name) {
			v.src.fail(p.line, noKey, "unknown key %s; remove it, or check its spelling: the known keys are %s",
				p.key, strings.Join(known, ", "))
			continue
		}
		o.keys[p.name] = p.value
	}
	return o, true
}

// get returns the value of an optional key, and reports whether the key is present.
func (o object) get(name string) (value, bool) {
	v, ok := o.keys[name]
	return v, ok
}

// has reports whether a key is present.
func (o object) has(name string) bool {
	_, ok := o.keys[name]
	return ok
}

// require is like get, but adds an error if the key is missing.
func (o object) require(name, fix string) (value, bool) {
	v, ok := o.keys[name]
	if !ok {
		o.src.fail(o.line, o.childKey(name), "is missing; %s", fix)
	}
	return v, ok
}

// list reads a list that must have from 1 to limit entries.
func (v value) list(limit int, fix string) ([]value, bool) {
	if v.src.isFull() {
		return nil, false
	}
	if v.node.Kind != yaml.SequenceNode {
		v.fail("%s is not a list; %s", v.display(), fix)
		return nil, false
	}
	switch n := len(v.node.Content); {
	case n == 0:
		v.fail("is empty; %s", fix)
		return nil, false
	case n > limit:
		v.fail("has %d entries; at most %d are allowed", n, limit)
		return nil, false
	}

	out := make([]value, 0, len(v.node.Content))
	for i, n := range v.node.Content {
		out = append(out, newValue(v.src, fmt.Sprintf("%s[%d]", v.key, i), noLine, n))
	}
	return out, true
}

// text reads a string that is not empty and has at most maxTextBytes bytes.
func (v value) text() (string, bool) {
	switch {
	case !isString(v.node):
		v.fail("%s is not a string; write one, in quotes if necessary", v.display())
		return "", false
	case v.isEmpty():
		v.fail("is empty; write a value")
		return "", false
	case len(v.node.Value) > maxTextBytes:
		v.fail("%s has %d bytes; at most %d are allowed", quote(v.node.Value), len(v.node.Value), maxTextBytes)
		return "", false
	}
	return v.node.Value, true
}

// isEmpty reports whether the value is an empty string.
func (v value) isEmpty() bool {
	return isString(v.node) && v.node.Value == ""
}

// texts reads a list of strings. An invalid or duplicate entry is an error, and is left out.
func (v value) texts(limit int, fix string) []value {
	items, _ := v.list(limit, fix)

	var out []value
	seen := map[string]int{}
	for _, item := range items {
		s, ok := item.text()
		if !ok {
			continue
		}
		if first, twice := seen[s]; twice {
			item.fail("%s is already listed in line %d; remove one of them", quote(s), first)
			continue
		}
		seen[s] = item.line
		out = append(out, item)
	}
	return out
}

// name reads the name of a document or a wave. It returns "" if the name is invalid.
func (v value) name() string {
	s, ok := v.text()
	if ok && !namePattern.MatchString(s) {
		v.fail("%s is not a valid name; use at most 63 lower-case letters, digits, '.', '_' and '-'", quote(s))
		return ""
	}
	return s
}

// oneOf reads a string that must be one of the allowed ones. It returns "" otherwise.
func (v value) oneOf(allowed ...string) string {
	s, ok := v.text()
	if ok && !slices.Contains(allowed, s) {
		v.fail("%s is not one of %s", quote(s), strings.Join(allowed, ", "))
		return ""
	}
	return s
}

// duration reads a duration from minimum to maximum. It returns 0 if the value is invalid.
func (v value) duration(minimum, maximum time.Duration) time.Duration {
	isZero := v.node.Kind == yaml.ScalarNode && v.node.Value == "0" // a plain 0 is a number in YAML
	if !isString(v.node) && !isZero {
		v.fail("%s is not a duration; write one such as 5m", v.display())
		return 0
	}

	d, err := parseDuration(v.node.Value, minimum, maximum)
	if err != nil {
		v.fail("%v", err)
		return 0
	}
	return d
}

// parseDuration parses a duration from minimum to maximum. Its errors include the fix.
func parseDuration(s string, minimum, maximum time.Duration) (time.Duration, error) {
	d, err := duration.Parse(s)
	switch {
	case err != nil:
		return 0, fmt.Errorf("%s is not a duration; write one such as 5m, at most %s", quote(s), formatDuration(maximum))
	case d < minimum || d > maximum:
		return 0, fmt.Errorf("%s is out of range; write a duration from %s to %s",
			s, formatDuration(minimum), formatDuration(maximum))
	}
	return d, nil
}

// formatDuration formats a duration without zero units at its end, such as 4h instead of 4h0m0s.
func formatDuration(d time.Duration) string {
	s := d.String()
	if strings.HasSuffix(s, "m0s") {
		s = strings.TrimSuffix(s, "0s")
	}
	if strings.HasSuffix(s, "h0m") {
		s = strings.TrimSuffix(s, "0m")
	}
	return s
}

var digitsPattern = regexp.MustCompile(`^\d+$`)

// quantity reads a number of groups that is at least minNumber, or a percentage that is at least minPercent.
func (v value) quantity(minNumber, minPercent uint32) (Quantity, bool) {
	if v.node.Kind != yaml.ScalarNode {
		v.fail("%s is neither a number nor a percentage; write one such as 4 or 25%%", v.display())
		return Quantity{}, false
	}

	if isString(v.node) && digitsPattern.MatchString(v.node.Value) {
		v.fail("%s is a string; write the number without quotes", v.display())
		return Quantity{}, false
	}
	q, err := parseQuantity(v.node)
	if err != nil {
		v.fail("%s is neither a number of groups nor a percentage; write one such as 4 or 25%%", v.display())
		return Quantity{}, false
	}

	if q.Percent && (q.N < minPercent || q.N > 100) {
		v.fail("%s is out of range; write a percentage from %d%% to 100%%", v.node.Value, minPercent)
		return Quantity{}, false
	}
	if !q.Percent && (q.N < minNumber || q.N > maxGroups) {
		v.fail("%s is out of range; write a number from %d to %d", v.node.Value, minNumber, maxGroups)
		return Quantity{}, false
	}
	return q, true
}

var errQuantity = errors.New("not a quantity")

// parseQuantity parses a YAML integer such as 4, or a string such as "25%". It does not check the range.
func parseQuantity(n *yaml.Node) (Quantity, error) {
	s, percent := strings.CutSuffix(n.Value, "%")
	wantTag := "!!int"
	if percent {
		wantTag = "!!str"
	}
	if n.ShortTag() != wantTag {
		return Quantity{}, errQuantity
	}

	digits := strings.TrimPrefix(s, "-")
	hasLeadingZero := len(digits) > 1 && digits[0] == '0' // YAML reads such a number as octal
	if !digitsPattern.MatchString(digits) || hasLeadingZero {
		return Quantity{}, errQuantity
	}

	// A number that is negative or too large becomes the largest value, which the caller reports as out of range.
	i, err := strconv.ParseUint(s, 10, 32)
	if err != nil {
		i = math.MaxUint32
	}
	return Quantity{N: uint32(i), Percent: percent}, nil
}
