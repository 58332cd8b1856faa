package condition

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/expr-lang/expr/ast"
)

const (
	// maxDisplayed bounds the text about an answer, in bytes, and maxString that of a string in it.
	maxDisplayed = 120
	maxString    = 32
)

// path is a part of an answer that a condition names, such as result.errors[0].
type path struct {
	root string
	keys []any // strings and ints
}

func (p path) equal(q path) bool { return p.root == q.root && slices.Equal(p.keys, q.keys) }

// pathOf returns the path that a node consists of.
func pathOf(node ast.Node) (path, bool) {
	switch n := node.(type) {
	case *ast.IdentifierNode:
		return path{root: n.Value}, n.Value == result || n.Value == baseline
	case *ast.ChainNode:
		return pathOf(n.Node)
	case *ast.MemberNode:
		p, ok := pathOf(n.Node)
		key, fixed := constant(n.Property)
		if !ok || !fixed {
			return path{}, false
		}
		p.keys = append(p.keys, key)
		return p, true
	}
	return path{}, false
}

// Seen describes what conditions see of an answer: its numbers, or the parts of a document that they name. People may
// read nothing else of an answer.
func Seen(answer any, conditions ...*Condition) string { return seen(answer, result, conditions) }

// SeenBefore is Seen for the answer before the release.
func SeenBefore(answer any, conditions ...*Condition) string {
	return seen(answer, baseline, conditions)
}

func seen(answer any, root string, conditions []*Condition) string {
	var parts []string
	switch answer := answer.(type) {
	case float64:
		return number(answer)
	case []float64:
		if len(answer) == 0 {
			return "no value"
		}
		for _, f := range answer {
			parts = append(parts, number(f))
			if len(parts) > maxDisplayed {
				break
			}
		}
	default:
		var named []path
		for _, c := range conditions {
			for _, p := range c.paths {
				if p.root == root && !slices.ContainsFunc(named, p.equal) {
					named = append(named, p)
					parts = append(parts, strings.TrimPrefix(p.name()+"="+formatValue(p.in(answer)), "="))
				}
			}
		}
	}
	return join(parts)
}

// join joins as many parts as fit.
func join(parts []string) string {
	out := strings.Join(parts, ", ")
	for n := len(parts); len(out) > maxDisplayed; n-- {
		out = strings.Join(append(parts[:n-1:n-1], "…"), ", ")
	}
	return out
}

// name returns the path below the answer, such as errors[0].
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

// in returns the part of a document to which the path leads; nil if there is none.
func (p path) in(answer any) any {
	for _, k := range p.keys {
		switch v := answer.(type) {
		case map[string]any:
			s, _ := k.(string)
			answer = v[s]
		case []any:
			i, ok := k.(int)
			if ok && i < 0 {
				i += len(v)
			}
			if !ok || i < 0 || i >= len(v) {
				return nil
			}
			answer = v[i]
		default:
			return nil
		}
	}
	return answer
}

func formatValue(v any) string {
	switch v := v.(type) {
	case nil:
		return "nothing"
	case float64:
		return number(v)
	case string:
		if len(v) > maxString {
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

func number(f float64) string { return strconv.FormatFloat(f, 'g', 6, 64) }
