package condition

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/expr-lang/expr/ast"
)

const (
	// maxDescriptionBytes is the maximum length of the description of an answer.
	maxDescriptionBytes = 120
	// maxStringBytes is the length of the longest string that a description quotes.
	maxStringBytes = 32
)

// path identifies a part of an answer that a condition refers to, such as result.errors[0].
type path struct {
	root string // resultName or baselineName
	keys []any  // field names (string) and indexes (int)
}

func (p path) equal(q path) bool { return p.root == q.root && slices.Equal(p.keys, q.keys) }

// pathOf converts a node to a path. It returns false unless the node is "result" or "baseline", followed by
// any number of constant fields and indexes.
func pathOf(node ast.Node) (path, bool) {
	switch n := node.(type) {
	case *ast.IdentifierNode:
		return path{root: n.Value}, n.Value == resultName || n.Value == baselineName
	case *ast.ChainNode:
		return pathOf(n.Node)
	case *ast.MemberNode:
		p, ok := pathOf(n.Node)
		key, isConstant := constantValue(n.Property)
		if !ok || !isConstant {
			return path{}, false
		}
		p.keys = append(p.keys, key)
		return p, true
	}
	return path{}, false
}

// Describe returns a short description of an answer for users. It has the numbers of a Prometheus answer, or
// the parts of a document that the conditions refer to. Users are not allowed to read any other part of an
// answer.
func Describe(answer any, conditions ...*Condition) string {
	return describe(answer, resultName, conditions)
}

// DescribeBaseline is like Describe for the baseline, which is the answer from before the release.
func DescribeBaseline(answer any, conditions ...*Condition) string {
	return describe(answer, baselineName, conditions)
}

// describe implements Describe and DescribeBaseline. root is resultName or baselineName.
func describe(answer any, root string, conditions []*Condition) string {
	switch answer := answer.(type) {
	case float64:
		return formatNumber(answer)
	case []float64:
		return describeNumbers(answer)
	default:
		return describeDocument(answer, distinctPaths(conditions, root))
	}
}

// describeNumbers describes a Prometheus answer, as in: 0.5, 3.
func describeNumbers(numbers []float64) string {
	if len(numbers) == 0 {
		return "no value"
	}

	var parts []string
	for _, f := range numbers {
		parts = append(parts, formatNumber(f))
		// Each part takes at least one byte, so joinTruncated would drop all further parts.
		if len(parts) > maxDescriptionBytes {
			break
		}
	}
	return joinTruncated(parts)
}

// distinctPaths returns the paths of the conditions that begin with root, each only once.
func distinctPaths(conditions []*Condition, root string) []path {
	var paths []path
	for _, c := range conditions {
		for _, p := range c.paths {
			if p.root == root && !slices.ContainsFunc(paths, p.equal) {
				paths = append(paths, p)
			}
		}
	}
	return paths
}

// describeDocument describes the parts of a JSON document to which the paths lead, as in: errors=3, status="ok".
func describeDocument(document any, paths []path) string {
	var parts []string
	for _, p := range paths {
		part := p.name() + "=" + formatValue(p.lookup(document))
		// The path of the whole document has an empty name, so only its value is shown.
		parts = append(parts, strings.TrimPrefix(part, "="))
	}
	return joinTruncated(parts)
}

// joinTruncated joins as many parts as fit into maxDescriptionBytes. An ellipsis replaces the others.
func joinTruncated(parts []string) string {
	out := strings.Join(parts, ", ")
	for len(out) > maxDescriptionBytes {
		parts = parts[:len(parts)-1]
		out = strings.Join(append(slices.Clone(parts), "…"), ", ")
	}
	return out
}

// name returns the path as text without its root, such as errors[0].
func (p path) name() string {
	out := ""
	for _, k := range p.keys {
		if s, ok := k.(string); ok {
			out += "." + s
		} else {
			out += fmt.Sprintf("[%v]", k)
		}
	}
	return strings.TrimPrefix(out, ".")
}

// lookup returns the part of a document to which the path leads, or nil if there is no such part.
func (p path) lookup(answer any) any {
	for _, k := range p.keys {
		switch v := answer.(type) {
		case map[string]any:
			s, _ := k.(string)
			answer = v[s]
		case []any:
			i, ok := k.(int)
			if !ok {
				return nil
			}
			if i < 0 {
				i += len(v) // A negative index counts from the end.
			}
			if i < 0 || i >= len(v) {
				return nil
			}
			answer = v[i]
		default:
			return nil
		}
	}
	return answer
}

// formatValue formats a JSON value for a description. It summarizes lists, objects and long strings.
func formatValue(v any) string {
	switch v := v.(type) {
	case nil:
		return "nothing"
	case float64:
		return formatNumber(v)
	case string:
		if len(v) > maxStringBytes {
			return fmt.Sprintf("a string of %d bytes", len(v))
		}
		return strconv.Quote(v)
	case []any:
		return fmt.Sprintf("a list of %d", len(v))
	case map[string]any:
		return "an object"
	}
	return fmt.Sprint(v) // a bool
}

// formatNumber formats a number with at most six significant digits.
func formatNumber(f float64) string { return strconv.FormatFloat(f, 'g', 6, 64) }
