package condition

import (
	"errors"
	"math"
	"strconv"

	"github.com/expr-lang/expr"
	"github.com/expr-lang/expr/ast"
	"github.com/expr-lang/expr/builtin"
	"github.com/expr-lang/expr/vm/runtime"
)

// argoFunctions declares the functions that Argo Rollouts adds to expr-lang, so that the type check accepts
// them.
var argoFunctions = []expr.Option{
	expr.Function("isNaN", stubFunction, new(func(any) bool)),
	expr.Function("isInf", stubFunction, new(func(any) bool)),
	expr.Function("isNil", stubFunction, new(func(any) bool)),
	expr.Function("default", stubFunction, new(func(any, any) any)),
	expr.Function("asInt", stubFunction, new(func(any) int64)),
	expr.Function("asFloat", stubFunction, new(func(any) float64)),
}

// stubFunction is a placeholder for the implementation of a function. It is never called, because the program
// that expr-lang compiles is never run. evaluation.evalCall implements the functions.
func stubFunction(...any) (any, error) { return nil, errors.ErrUnsupported }

// evalCall evaluates a call of the named function.
func (e *evaluation) evalCall(name string, args []ast.Node) (value, error) {
	switch name {
	case "isNil":
		arg, err := e.evalOptional(args[0])
		return value{data: arg.data == nil}, err
	case "default":
		if arg, err := e.evalOptional(args[0]); err != nil || arg.data != nil {
			return arg, err
		}
		return e.eval(args[1])
	case "all", "any", "none", "one", "count", "filter", "sum":
		return e.evalLoop(name, args)
	case "min", "max", "mean", "median":
		return e.evalAggregate(name, args)
	}

	// The remaining functions have one argument. Errors call their result by the name of that argument.
	arg, err := e.evalNonNil(args[0])
	if err != nil {
		return arg, err
	}
	result, err := e.callWithValue(name, arg)
	return value{result, arg.part}, err
}

// callWithValue calls a function of one argument, which is already evaluated.
func (e *evaluation) callWithValue(name string, arg value) (any, error) {
	// If the argument has another type, number is 0 and text is empty. isNaN and isInf are then false, and
	// asInt and asFloat fail.
	number, _ := arg.data.(float64)
	text, _ := arg.data.(string)

	switch name {
	case "isNaN":
		if math.IsNaN(number) {
			e.expectMissing(arg)
		}
		return math.IsNaN(number), nil
	case "isInf":
		return math.IsInf(number, 0), arg.checkPresent() // The result for NaN is unknown.
	case "asInt":
		// The errors of strconv quote the string. They are replaced, because users may not read the answer.
		i, err := strconv.ParseInt(text, 10, 64)
		if err != nil {
			return i, errors.New("asInt needs a string with a whole number")
		}
		return i, nil
	case "asFloat":
		f, err := strconv.ParseFloat(text, 64)
		if err != nil {
			return f, errors.New("asFloat needs a string with a number")
		}
		return f, nil
	case "len":
		length := builtin.Len(arg.data)
		if length == 0 {
			e.expectMissing(arg)
		}
		return length, nil
	case "first", "last":
		list, err := nonEmptyEntries(arg)
		if err != nil {
			return arg.data, err
		}
		if name == "first" {
			return list[0], nil
		}
		return list[len(list)-1], nil
	}
	return callBuiltin(name, arg.data)
}

// callBuiltin calls a built-in function of expr-lang.
func callBuiltin(name string, args ...any) (any, error) {
	f := builtin.Builtins[builtin.Index[name]]
	// expr-lang implements some functions of one argument in the field Fast, and the others in Func.
	if f.Fast != nil {
		return f.Fast(args[0]), nil
	}

	v, err := f.Func(args...)
	if err != nil {
		return nil, errIncompatibleValues // The original error names Go types, which mean nothing to users.
	}
	return v, nil
}

// evalAggregate evaluates min, max, mean or median. Each argument is a number or a list, and lists may be
// nested. The result is NaN if one of the numbers is NaN.
func (e *evaluation) evalAggregate(name string, args []ast.Node) (value, error) {
	var operands []value
	for _, arg := range args {
		x, err := e.eval(arg)
		if err != nil {
			return x, err
		}
		operands, err = appendFlattened(operands, x)
		if err != nil {
			return x, err
		}
	}

	numbers := make([]any, len(operands))
	for i, x := range operands {
		numbers[i] = x.data
		if x.checkPresent() != nil {
			// appendFlattened has rejected nil, so x is NaN, which becomes the result.
			return x, nil
		}
	}

	v, err := callBuiltin(name, numbers)
	return value{v, operands[0].part}, err
}

// appendFlattened appends x to operands or, if x is a list, its entries at any depth. It fails for nil and for an
// empty list.
func appendFlattened(operands []value, x value) ([]value, error) {
	if x.data == nil {
		return nil, x.checkPresent()
	}
	if _, isList := entries(x.data); !isList {
		return append(operands, x), nil
	}

	list, err := nonEmptyEntries(x)
	if err != nil {
		return nil, err
	}
	for _, entry := range list {
		if operands, err = appendFlattened(operands, value{entry, x.part}); err != nil {
			return nil, err
		}
	}
	return operands, nil
}

// loop is a list, together with the expression that a function evaluates for each of its entries.
type loop struct {
	list []any
	part string // names the list in errors
	body ast.Node
}

// evalLoop evaluates a function that iterates over a list: all, any, none, one, count, filter or sum. The
// second argument is the body, which is evaluated for each entry. Without a second argument, the body is the
// entry itself.
func (e *evaluation) evalLoop(name string, args []ast.Node) (value, error) {
	source, err := e.evalNonNil(args[0])
	if err != nil {
		return source, err
	}
	list, err := e.loopEntries(name, source)
	if err != nil {
		return source, err
	}

	l := loop{list: list, part: source.part, body: &ast.PointerNode{}} // A PointerNode is #, the current entry.
	if len(args) > 1 {
		l.body = args[1]
	}

	// Loops can be nested, so the entry of the outer loop is restored at the end.
	outerEntry := e.entry
	defer func() { e.entry = outerEntry }()

	switch name {
	case "all":
		foundFalse, err := e.anyEntryYields(l, false)
		return value{data: !foundFalse}, err
	case "any":
		foundTrue, err := e.anyEntryYields(l, true)
		return value{data: foundTrue}, err
	case "none":
		foundTrue, err := e.anyEntryYields(l, true)
		return value{data: !foundTrue}, err
	case "sum":
		return e.sumEntries(l)
	}

	// filter, count and one need the result of the body for every entry.
	matching, err := e.matchingEntries(l)
	if err != nil {
		return source, err
	}
	part := "filter(" + source.part + ")"
	switch name {
	case "filter":
		return value{matching, part}, nil
	case "count":
		return value{len(matching), part}, nil
	default: // one
		return value{len(matching) == 1, part}, nil
	}
}

// loopEntries returns the entries over which the named function iterates. An empty list counts as missing data.
// The exception is a search in a JSON document, which continues and finds nothing.
func (e *evaluation) loopEntries(name string, source value) ([]any, error) {
	isSearch := name == "none" || name == "count" || name == "filter"
	if isSearch && e.isEmptyDocumentList(source) {
		return nil, nil
	}
	return nonEmptyEntries(source)
}

// anyEntryYields reports whether the body has the result want for some entry. One such entry decides, even if
// the result for other entries is unknown.
func (e *evaluation) anyEntryYields(l loop, want bool) (bool, error) {
	return anyTestReturns(len(l.list), want, func(i int) (bool, error) {
		e.entry = value{l.list[i], l.part}
		return e.evalBool(l.body)
	})
}

// sumEntries adds up the results of the body for all entries.
func (e *evaluation) sumEntries(l loop) (value, error) {
	sum := value{0, l.part}
	for _, entry := range l.list {
		e.entry = value{entry, l.part}
		next, err := e.evalNonNil(l.body)
		if err != nil {
			return next, err
		}
		sum = value{runtime.Add(sum.data, next.data), partOfResult(next, sum)}
	}
	return sum, nil
}

// matchingEntries returns the entries for which the body is true.
func (e *evaluation) matchingEntries(l loop) ([]any, error) {
	matching := []any{}
	for _, entry := range l.list {
		e.entry = value{entry, l.part}
		holds, err := e.evalBool(l.body)
		if err != nil {
			return nil, err
		}
		if holds {
			matching = append(matching, entry)
		}
	}
	return matching, nil
}

// isEmptyDocumentList reports whether x is an empty list in a JSON document. A service uses such a list to
// report that it has no alerts or errors, so a search in it validly finds nothing. In contrast, an empty
// answer of Prometheus means only that nothing was measured.
func (e *evaluation) isEmptyDocumentList(x value) bool {
	return e.form == Document && isEmptyList(x)
}

func isEmptyList(x value) bool {
	list, isList := entries(x.data)
	return isList && len(list) == 0
}

// entries returns the entries of v if v is a list, either of numbers from Prometheus or of JSON values.
func entries(v any) (list []any, isList bool) {
	if numbers, ok := v.([]float64); ok {
		list = make([]any, len(numbers))
		for i, f := range numbers {
			list[i] = f
		}
		return list, true
	}
	list, isList = v.([]any)
	return list, isList
}

// nonEmptyEntries returns the entries of a list. It returns a *NoDataError if the list is empty, and
// errIncompatibleValues if x is not a list.
func nonEmptyEntries(x value) ([]any, error) {
	list, isList := entries(x.data)
	switch {
	case !isList:
		return nil, errIncompatibleValues
	case len(list) == 0:
		return nil, &NoDataError{
			part:        x.part,
			message:     x.part + " is empty; if that is expected, test for it with len",
			isEmptyList: true,
		}
	default:
		return list, nil
	}
}

// checkComplete returns an error if a list is empty, or if one of its entries is nil or NaN.
func checkComplete(x value) error {
	list, err := nonEmptyEntries(x)
	if err != nil {
		return err
	}
	for _, entry := range list {
		if err := (value{entry, x.part}).checkPresent(); err != nil {
			return err
		}
	}
	return nil
}
