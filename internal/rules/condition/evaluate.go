package condition

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/expr-lang/expr/ast"
	"github.com/expr-lang/expr/vm/runtime"
)

// The library's evaluator knows only true and false: all entries of an empty list are good, and neither NaN nor
// a missing field is bad. So this file evaluates conditions, with the library's operators and a third result:
// unknown. As in SQL, true || unknown is true, and false && unknown is false. This lets a condition test for
// missing data itself.

// NoData means that a condition depends on data that the answer lacks.
type NoData struct {
	part string // as the condition names it
	why  string
	// empty is set for an empty list. Then a function of it has no value, like a missing field.
	empty bool
}

func (e *NoData) Error() string { return e.why }

var errValues = errors.New("the condition can't compare or compute these values")

// Holds evaluates the condition. The answers must have the form for which it was parsed. The error is a *NoData if the
// result depends on an empty list, NaN, null or a missing field.
func (c *Condition) Holds(answer, before any) (bool, error) {
	return c.evaluation(answer, before).truth(c.tree)
}

func (c *Condition) evaluation(answer, before any) *evaluation {
	return &evaluation{about: c.about, answers: map[string]any{result: answer, baseline: before}}
}

// Expects reports whether the condition tests for the data that another condition missed in the same answers.
func (c *Condition) Expects(missed *NoData, answer, before any) bool {
	e := c.evaluation(answer, before)
	_, _ = e.truth(c.tree) // only its tests matter
	within := func(a, b string) bool { return a == b || strings.HasPrefix(a, b+".") || strings.HasPrefix(a, b+"[") }
	return slices.ContainsFunc(e.expected, func(part string) bool {
		return within(part, missed.part) || within(missed.part, part)
	})
}

// value is a value, and the name of the part of the answer that it comes from. The name is taken from the
// condition, so it reveals nothing about the answer.
type value struct {
	v    any
	part string
}

// missing returns an error if the value is nil or NaN.
func (x value) missing() error {
	if f, ok := x.v.(float64); ok && math.IsNaN(f) {
		return &NoData{part: x.part, why: x.part + " has NaN; if that is expected, test for it with isNaN"}
	}
	if x.v == nil {
		return &NoData{part: x.part, why: x.part + " is missing or null; if that is expected, give it a default with ??"}
	}
	return nil
}

// evaluation is one evaluation of a condition.
type evaluation struct {
	about    Answer
	answers  map[string]any
	entry    value    // # in a loop
	expected []string // the parts that the condition tested for, and found missing
}

// expect notes a test for missing data.
func (e *evaluation) expect(x value, missing bool) bool {
	if missing && !slices.Contains(e.expected, x.part) {
		e.expected = append(e.expected, x.part)
	}
	return missing
}

// known evaluates a node whose value must be there.
func (e *evaluation) known(node ast.Node) (value, error) {
	x, err := e.eval(node)
	if err != nil {
		return x, err
	}
	return x, x.missing()
}

// optional evaluates a node whose value may be missing, and then is nil.
func (e *evaluation) optional(node ast.Node) (value, error) {
	x, err := e.eval(node)
	if missed := new(NoData); errors.As(err, &missed) && missed.empty {
		x = value{nil, missed.part}
		err = nil
	}
	e.expect(x, err == nil && x.v == nil)
	return x, err
}

func (e *evaluation) truth(node ast.Node) (bool, error) {
	x, err := e.known(node)
	holds, ok := x.v.(bool)
	if err == nil && !ok {
		err = errValues
	}
	return holds, err
}

func (e *evaluation) eval(node ast.Node) (x value, err error) {
	defer func() {
		if recover() != nil { // the library's operators panic for values of the wrong type
			err = errValues
		}
	}()
	if v, ok := constant(node); ok {
		return value{v, "the condition"}, nil
	}
	switch n := node.(type) {
	case *ast.IdentifierNode:
		return value{e.answers[n.Value], n.Value}, nil
	case *ast.PointerNode:
		return e.entry, nil
	case *ast.ArrayNode:
		list := make([]any, len(n.Nodes))
		for i, entry := range n.Nodes {
			list[i], _ = constant(entry)
		}
		return value{list, "the condition"}, nil
	case *ast.ChainNode:
		x, _, err = e.member(n.Node)
		return x, err
	case *ast.MemberNode:
		x, _, err = e.member(n)
		return x, err
	case *ast.PredicateNode:
		return e.eval(n.Node)
	case *ast.ConditionalNode:
		holds, err := e.truth(n.Cond)
		if err != nil {
			return x, err
		}
		return e.eval(map[bool]ast.Node{true: n.Exp1, false: n.Exp2}[holds])
	case *ast.UnaryNode:
		return e.unary(n)
	case *ast.BinaryNode:
		return e.binary(n)
	case *ast.CallNode:
		return e.call(n.Callee.(*ast.IdentifierNode).Value, n.Arguments)
	case *ast.BuiltinNode:
		return e.call(n.Name, n.Arguments)
	}
	return x, errValues
}

// member evaluates a chain of keys and indexes. ended is true if a ?. has ended it.
func (e *evaluation) member(node ast.Node) (x value, ended bool, err error) {
	n, ok := node.(*ast.MemberNode)
	if !ok {
		x, err = e.eval(node)
		return x, false, err
	}
	of, ended, err := e.member(n.Node)
	key, _ := constant(n.Property)
	x.part = of.part + fmt.Sprintf("[%v]", key)
	name, isField := key.(string)
	if isField {
		x.part = of.part + "." + name
	}
	if err != nil || ended || n.Optional && of.v == nil {
		return x, err == nil, err
	}
	object, isObject := of.v.(map[string]any)
	list, isList := of.v.([]any)
	numbers, isNumbers := of.v.([]float64)
	i, isIndex := key.(int)
	size := len(list) + len(numbers)
	what := strings.TrimPrefix(of.part, result+".")
	if whole, ok := map[string]string{result: "the answer", baseline: "the baseline"}[of.part]; ok {
		what = whole
	}
	switch {
	case isObject && isField:
		x.v = object[name]
	case isIndex && -size <= i && i < size:
		x.v = runtime.Fetch(of.v, i)
	case isList && isField:
		err = fmt.Errorf("%s is a list, and has no field %s", what, name)
	case isField:
		err = &NoData{part: x.part, why: fmt.Sprintf("%s has no field %s", what, name)}
	case isNumbers:
		err = &NoData{part: x.part, why: "the condition names more values than there are"}
	default:
		err = &NoData{part: x.part, why: fmt.Sprintf("%s has no entry %v", what, key)}
	}
	return x, false, err
}

func (e *evaluation) unary(n *ast.UnaryNode) (value, error) {
	if n.Operator == "!" || n.Operator == "not" {
		holds, err := e.truth(n.Node)
		return value{v: !holds}, err
	}
	x, err := e.number(n.Node)
	if err == nil && n.Operator == "-" {
		x.v = runtime.Negate(x.v)
	}
	return x, err
}

// number evaluates an operand of arithmetic. NaN passes, so that a condition can test the result for it.
func (e *evaluation) number(node ast.Node) (value, error) {
	x, err := e.eval(node)
	if err == nil && x.v == nil {
		err = x.missing()
	}
	return x, err
}

func (e *evaluation) binary(n *ast.BinaryNode) (value, error) {
	isNil := func(node ast.Node) bool {
		_, ok := node.(*ast.NilNode)
		return ok
	}
	list, _ := n.Right.(*ast.ArrayNode)
	left := e.known
	right := e.known
	switch op := n.Operator; {
	case op == "&&" || op == "and" || op == "||" || op == "or":
		decisive := op == "||" || op == "or"
		found, err := some(2, decisive, func(i int) (bool, error) { return e.truth([]ast.Node{n.Left, n.Right}[i]) })
		return value{v: found == decisive}, err
	case op == "??":
		return e.call("default", []ast.Node{n.Left, n.Right})
	case arithmetic[op] != nil:
		left = e.number
		right = e.number
	case (op == "==" || op == "!=") && (isNil(n.Left) || isNil(n.Right)),
		op == "in" && list != nil && slices.ContainsFunc(list.Nodes, isNil):
		left = e.optional
		right = e.optional
	}
	a, err := left(n.Left)
	if err != nil {
		return a, err
	}
	b, err := right(n.Right)
	if err != nil {
		return b, err
	}
	if compute := arithmetic[n.Operator]; compute != nil {
		return value{compute(a.v, b.v), origin(a, b)}, nil
	}
	if list != nil && len(list.Nodes) == 0 { // result == []
		have, isList := entries(a.v)
		e.expect(a, isList && len(have) == 0)
	}
	holds := comparisons[n.Operator](a.v, b.v)
	if _, isList := entries(b.v); n.Operator == "in" && isList && list == nil && !holds && !e.saysNone(b) {
		return value{v: false}, complete(b)
	}
	return value{v: holds}, nil
}

// origin returns the part of the answer that the result of a computation comes from.
func origin(operands ...value) string {
	i := slices.IndexFunc(operands, func(x value) bool { return x.missing() != nil })
	return operands[max(i, 0)].part
}

// some reports whether one of n tests has the wanted result. If none has, it returns the first error of a test.
func some(n int, want bool, test func(i int) (bool, error)) (found bool, unknown error) {
	for i := range n {
		got, err := test(i)
		if err == nil && got == want {
			return true, nil
		}
		if unknown == nil {
			unknown = err
		}
	}
	return false, unknown
}

var arithmetic = map[string]func(a, b any) any{
	"+":  runtime.Add,
	"-":  runtime.Subtract,
	"*":  runtime.Multiply,
	"/":  func(a, b any) any { return runtime.Divide(a, b) },
	"%":  func(a, b any) any { return runtime.Modulo(a, b) },
	"**": func(a, b any) any { return runtime.Exponent(a, b) },
	"^":  func(a, b any) any { return runtime.Exponent(a, b) },
}

var comparisons = map[string]func(a, b any) bool{
	"<":          runtime.Less,
	"<=":         runtime.LessOrEqual,
	">":          runtime.More,
	">=":         runtime.MoreOrEqual,
	"==":         runtime.Equal,
	"in":         runtime.In,
	"!=":         func(a, b any) bool { return !runtime.Equal(a, b) },
	"contains":   func(a, b any) bool { return strings.Contains(a.(string), b.(string)) },
	"startsWith": func(a, b any) bool { return strings.HasPrefix(a.(string), b.(string)) },
	"endsWith":   func(a, b any) bool { return strings.HasSuffix(a.(string), b.(string)) },
}
