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

// The evaluator of expr-lang has only the results true and false, so missing data could pass a gate: all entries of
// an empty list satisfy any test, and neither NaN nor a missing field counts as a failure.
//
// This file therefore has its own evaluator. It uses the operators of expr-lang, but has a third result, unknown,
// which is returned as an error. As in SQL, true || unknown is true, and false && unknown is false. This lets a
// condition test for missing data itself.

// NoDataError reports that a condition depends on data that the answer lacks.
type NoDataError struct {
	part    string // the missing part as the condition names it, such as result.errors
	message string
	// isEmptyList is true if a function, such as max, got an empty list. Such a function has no value, so
	// evalOptional treats it like a missing field.
	isEmptyList bool
}

func (e *NoDataError) Error() string { return e.message }

// errIncompatibleValues means that an operator or a function got a value of the wrong type.
var errIncompatibleValues = errors.New("the condition can't compare or compute these values")

// Holds evaluates the condition for an answer and its baseline, which is the answer from before the release.
// Both must have the form for which the condition was parsed. The error is a *NoDataError if the result
// depends on an empty list, NaN, null or a missing field.
func (c *Condition) Holds(answer, baseline any) (bool, error) {
	return c.newEvaluation(answer, baseline).evalBool(c.tree)
}

func (c *Condition) newEvaluation(answer, baseline any) *evaluation {
	return &evaluation{form: c.form, answers: map[string]any{resultName: answer, baselineName: baseline}}
}

// Expects reports whether c explicitly tests for the missing data that noData describes, for example with
// isNaN or len. noData is the error of another condition for the same answer and baseline.
//
// For example, a gate's failure condition result[0] > 5 lacks data if the list is empty. The gate ignores that
// error if its success condition is len(result) == 0 || result[0] < 1.
func (c *Condition) Expects(noData *NoDataError, answer, baseline any) bool {
	e := c.newEvaluation(answer, baseline)
	_, _ = e.evalBool(c.tree) // The evaluation is needed only to fill e.expectedMissing.

	// The tested part may contain the missing part, or the reverse: a test of result also covers result[0].
	return slices.ContainsFunc(e.expectedMissing, func(tested string) bool {
		return isWithin(tested, noData.part) || isWithin(noData.part, tested)
	})
}

// isWithin reports whether the part inner of an answer is the part outer, or lies below it.
func isWithin(inner, outer string) bool {
	return inner == outer || strings.HasPrefix(inner, outer+".") || strings.HasPrefix(inner, outer+"[")
}

// value is the result of evaluating a node.
type value struct {
	data any
	// part names the part of the answer that data comes from, for use in errors. The name is taken from the
	// condition, so it reveals nothing about the answer.
	part string
}

// checkPresent returns a *NoDataError if the value is nil or NaN.
func (x value) checkPresent() error {
	if f, ok := x.data.(float64); ok && math.IsNaN(f) {
		return &NoDataError{
			part:    x.part,
			message: x.part + " has NaN; if that is expected, test for it with isNaN",
		}
	}
	if x.data == nil {
		return &NoDataError{
			part:    x.part,
			message: x.part + " is missing or null; if that is expected, give it a default with ??",
		}
	}
	return nil
}

// evaluation holds the state of one evaluation of a condition.
//
// Its method eval evaluates any node. Three variants of it differ in how they treat a missing value:
//
//	              nil           NaN
//	evalRequired  *NoDataError  *NoDataError  for comparisons and logic
//	evalNonNil    *NoDataError  accepted      for arithmetic and most functions
//	evalOptional  accepted      accepted      for explicit tests, such as x == nil
type evaluation struct {
	form    Answer
	answers map[string]any // by resultName and baselineName

	// entry is the current entry of the innermost loop. A condition writes it as #.
	entry value
	// expectedMissing lists the parts that the condition has tested for missing data, and has found missing.
	expectedMissing []string
}

// expectMissing records that the condition has tested x for missing data, and has found it missing.
func (e *evaluation) expectMissing(x value) {
	if !slices.Contains(e.expectedMissing, x.part) {
		e.expectedMissing = append(e.expectedMissing, x.part)
	}
}

// evalRequired evaluates a node whose value must be present. It returns a *NoDataError for nil and NaN.
func (e *evaluation) evalRequired(node ast.Node) (value, error) {
	x, err := e.eval(node)
	if err != nil {
		return x, err
	}
	return x, x.checkPresent()
}

// evalNonNil evaluates an operand of arithmetic or the argument of a function. It returns a *NoDataError for
// nil. It accepts NaN, so that a condition can test the result of a computation with isNaN.
func (e *evaluation) evalNonNil(node ast.Node) (value, error) {
	x, err := e.eval(node)
	if err != nil {
		return x, err
	}
	if x.data == nil {
		return x, x.checkPresent()
	}
	return x, nil
}

// evalOptional evaluates a node that the condition tests for missing data, such as the left side of ??. A
// missing value is returned as nil, without an error.
func (e *evaluation) evalOptional(node ast.Node) (value, error) {
	x, err := e.eval(node)
	var noData *NoDataError
	if errors.As(err, &noData) && noData.isEmptyList {
		// A function of an empty list, such as max([]), counts as nil here.
		x = value{nil, noData.part}
	} else if err != nil {
		return x, err
	}

	if x.data == nil {
		e.expectMissing(x)
	}
	return x, nil
}

// evalBool evaluates a node whose value must be true or false.
func (e *evaluation) evalBool(node ast.Node) (bool, error) {
	x, err := e.evalRequired(node)
	holds, ok := x.data.(bool)
	if err == nil && !ok {
		err = errIncompatibleValues
	}
	return holds, err
}

// eval evaluates any node. The value may be nil or NaN.
func (e *evaluation) eval(node ast.Node) (x value, err error) {
	defer func() {
		// The operators of expr-lang panic for values of the wrong type.
		if recover() != nil {
			err = errIncompatibleValues
		}
	}()

	if v, ok := constantValue(node); ok {
		return value{v, "the condition"}, nil
	}

	switch n := node.(type) {
	case *ast.IdentifierNode:
		return value{e.answers[n.Value], n.Value}, nil
	case *ast.PointerNode: // #
		return e.entry, nil
	case *ast.ArrayNode:
		list := make([]any, len(n.Nodes))
		for i, entry := range n.Nodes {
			list[i], _ = constantValue(entry)
		}
		return value{list, "the condition"}, nil
	case *ast.ChainNode: // wraps a chain of fields and indexes that has the operator ?.
		x, _, err = e.evalMember(n.Node)
		return x, err
	case *ast.MemberNode:
		x, _, err = e.evalMember(n)
		return x, err
	case *ast.PredicateNode: // wraps the body of a loop
		return e.eval(n.Node)
	case *ast.ConditionalNode:
		holds, err := e.evalBool(n.Cond)
		if err != nil {
			return x, err
		}
		if holds {
			return e.eval(n.Exp1)
		}
		return e.eval(n.Exp2)
	case *ast.UnaryNode:
		return e.evalUnary(n)
	case *ast.BinaryNode:
		return e.evalBinary(n)
	case *ast.CallNode:
		return e.evalCall(n.Callee.(*ast.IdentifierNode).Value, n.Arguments)
	case *ast.BuiltinNode:
		return e.evalCall(n.Name, n.Arguments)
	}
	return x, errIncompatibleValues
}

// evalMember evaluates a chain of fields and indexes, such as result.pods[0]?.name. shortCircuited is true if
// the operator ?. has met nil. The rest of the chain is then skipped, and the value is nil.
func (e *evaluation) evalMember(node ast.Node) (x value, shortCircuited bool, err error) {
	n, ok := node.(*ast.MemberNode)
	if !ok {
		// This is the start of the chain, such as result.
		x, err = e.eval(node)
		return x, false, err
	}

	parent, shortCircuited, err := e.evalMember(n.Node)
	if err != nil {
		return value{}, false, err
	}

	key, _ := constantValue(n.Property) // Parse allows only constant keys.
	if shortCircuited || (n.Optional && parent.data == nil) {
		return value{nil, parent.partAt(key)}, true, nil
	}
	if name, isField := key.(string); isField {
		x, err = parent.field(name)
	} else {
		x, err = parent.index(key)
	}
	return x, false, err
}

// partAt returns the name of the part that a field name or an index selects in x.
func (x value) partAt(key any) string {
	if name, isField := key.(string); isField {
		return x.part + "." + name
	}
	return x.part + fmt.Sprintf("[%v]", key)
}

// field evaluates x.name. A field that an object lacks has the value nil.
func (x value) field(name string) (value, error) {
	part := x.partAt(name)
	switch data := x.data.(type) {
	case map[string]any:
		return value{data[name], part}, nil
	case []any:
		return value{}, fmt.Errorf("%s is a list, and has no field %s", displayName(x.part), name)
	}
	return value{}, &NoDataError{part: part, message: fmt.Sprintf("%s has no field %s", displayName(x.part), name)}
}

// index evaluates x[key]. It returns a *NoDataError unless x is a list with such an entry.
func (x value) index(key any) (value, error) {
	part := x.partAt(key)
	switch list := x.data.(type) {
	case []float64: // the answer of Prometheus
		if isInRange(key, len(list)) {
			return value{runtime.Fetch(list, key), part}, nil
		}
		return value{}, &NoDataError{part: part, message: "the condition names more values than there are"}
	case []any:
		if isInRange(key, len(list)) {
			return value{runtime.Fetch(list, key), part}, nil
		}
	}
	return value{}, &NoDataError{part: part, message: fmt.Sprintf("%s has no entry %v", displayName(x.part), key)}
}

// isInRange reports whether key is an index of a list with size entries. A negative index counts from the end.
func isInRange(key any, size int) bool {
	i, isIndex := key.(int)
	return isIndex && -size <= i && i < size
}

// displayName returns the name that an error uses for a part of the answer.
func displayName(part string) string {
	switch part {
	case resultName:
		return "the answer"
	case baselineName:
		return "the baseline"
	}
	return strings.TrimPrefix(part, resultName+".")
}

// evalUnary evaluates a logical negation or the sign of a number.
func (e *evaluation) evalUnary(n *ast.UnaryNode) (value, error) {
	if n.Operator == "!" || n.Operator == "not" {
		holds, err := e.evalBool(n.Node)
		return value{data: !holds}, err
	}

	x, err := e.evalNonNil(n.Node)
	if err == nil && n.Operator == "-" {
		x.data = runtime.Negate(x.data)
	}
	return x, err
}

// evalBinary evaluates an operator with two operands.
func (e *evaluation) evalBinary(n *ast.BinaryNode) (value, error) {
	switch n.Operator {
	case "&&", "and":
		return e.evalLogical(n, false /* decisive */)
	case "||", "or":
		return e.evalLogical(n, true /* decisive */)
	case "??":
		return e.evalCall("default", []ast.Node{n.Left, n.Right})
	}
	if _, isArithmetic := arithmetic[n.Operator]; isArithmetic {
		return e.evalArithmetic(n)
	}
	return e.evalComparison(n)
}

// evalArithmetic evaluates an operator such as + or *.
func (e *evaluation) evalArithmetic(n *ast.BinaryNode) (value, error) {
	left, err := e.evalNonNil(n.Left)
	if err != nil {
		return left, err
	}
	right, err := e.evalNonNil(n.Right)
	if err != nil {
		return right, err
	}

	compute := arithmetic[n.Operator]
	return value{compute(left.data, right.data), partOfResult(left, right)}, nil
}

// evalComparison evaluates an operator such as <, == or in.
func (e *evaluation) evalComparison(n *ast.BinaryNode) (value, error) {
	evalOperand := e.evalRequired
	if comparesWithNil(n) {
		evalOperand = e.evalOptional
	}
	left, err := evalOperand(n.Left)
	if err != nil {
		return left, err
	}
	right, err := evalOperand(n.Right)
	if err != nil {
		return right, err
	}

	// A comparison such as result == [] is a test for missing data.
	literalList, rightIsLiteralList := n.Right.(*ast.ArrayNode)
	if rightIsLiteralList && len(literalList.Nodes) == 0 && isEmptyList(left) {
		e.expectMissing(left)
	}

	holds := comparisons[n.Operator](left.data, right.data)
	searchesAnswer := n.Operator == "in" && !rightIsLiteralList
	if searchesAnswer && !holds {
		return value{data: false}, e.checkNotFound(right)
	}
	return value{data: holds}, nil
}

// checkNotFound is called when "in" has not found a value in x. It returns a *NoDataError if x is a list that is
// empty or has nil or NaN, because the value could be among the missing data.
func (e *evaluation) checkNotFound(x value) error {
	if _, isList := entries(x.data); !isList {
		return nil
	}
	if e.isEmptyDocumentList(x) {
		return nil // An empty list in a JSON document validly contains nothing.
	}
	return checkComplete(x)
}

// evalLogical evaluates && or ||. decisive is the value with which one operand decides the result, even if the
// other operand is unknown. It is false for &&, and true for ||.
func (e *evaluation) evalLogical(n *ast.BinaryNode, decisive bool) (value, error) {
	operands := []ast.Node{n.Left, n.Right}
	evalOperand := func(i int) (bool, error) { return e.evalBool(operands[i]) }
	found, err := anyTestReturns(len(operands), decisive, evalOperand)
	if found {
		return value{data: decisive}, err
	}
	return value{data: !decisive}, err
}

// comparesWithNil reports whether n is an explicit test for nil, such as x == nil or x in [nil, 0].
func comparesWithNil(n *ast.BinaryNode) bool {
	isNil := func(node ast.Node) bool {
		_, ok := node.(*ast.NilNode)
		return ok
	}

	switch n.Operator {
	case "==", "!=":
		return isNil(n.Left) || isNil(n.Right)
	case "in":
		list, _ := n.Right.(*ast.ArrayNode)
		return list != nil && slices.ContainsFunc(list.Nodes, isNil)
	}
	return false
}

// partOfResult chooses the value.part for the result of a computation, so that a later error names the operand that
// lacked data. It returns the part of the first operand that is nil or NaN. If there is none, it returns the
// part of operands[0].
func partOfResult(operands ...value) string {
	for _, x := range operands {
		if x.checkPresent() != nil {
			return x.part
		}
	}
	return operands[0].part
}

// anyTestReturns calls test for 0 to n-1, and reports whether a call returns want without an error. It stops
// at that call, and ignores earlier errors. If no call returns want, it returns the first error.
func anyTestReturns(n int, want bool, test func(i int) (bool, error)) (found bool, firstErr error) {
	for i := range n {
		got, err := test(i)
		if err == nil && got == want {
			return true, nil
		}
		if firstErr == nil {
			firstErr = err
		}
	}
	return false, firstErr
}

// arithmetic has the implementation of each arithmetic operator.
var arithmetic = map[string]func(a, b any) any{
	"+":  runtime.Add,
	"-":  runtime.Subtract,
	"*":  runtime.Multiply,
	"/":  func(a, b any) any { return runtime.Divide(a, b) },
	"%":  func(a, b any) any { return runtime.Modulo(a, b) },
	"**": func(a, b any) any { return runtime.Exponent(a, b) },
	"^":  func(a, b any) any { return runtime.Exponent(a, b) },
}

// comparisons has the implementation of each operator that compares two values.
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
