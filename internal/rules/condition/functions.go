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

	// The remaining functions have one argument. Each case replaces arg.data with its result, so the result
	// keeps the name of the argument's part.
	arg, err := e.evalNonNil(args[0])
	if err != nil {
		return arg, err
	}
	// If the argument has another type, asNumber is 0 and asString is empty. isNaN and isInf are then false,
	// and asInt and asFloat fail.
	asNumber, _ := arg.data.(float64)
	asString, _ := arg.data.(string)

	switch name {
	case "isNaN":
		arg.data = e.recordMissingTest(arg, math.IsNaN(asNumber))
	case "isInf":
		// isInf(NaN) is unknown. The check comes first, because the next line overwrites the argument.
		err = arg.checkPresent()
		arg.data = math.IsInf(asNumber, 0)
	case "asInt":
		// The errors of strconv quote the string. They are replaced, because users may not read the answer.
		if arg.data, err = strconv.ParseInt(asString, 10, 64); err != nil {
			err = errors.New("asInt needs a string with a whole number")
		}
	case "asFloat":
		if arg.data, err = strconv.ParseFloat(asString, 64); err != nil {
			err = errors.New("asFloat needs a string with a number")
		}
	case "len":
		arg.data = builtin.Len(arg.data)
		e.recordMissingTest(arg, arg.data == 0)
	case "first", "last":
		list, err := nonEmptyEntries(arg)
		if err != nil {
			return arg, err
		}
		if name == "first" {
			arg.data = list[0]
		} else {
			arg.data = list[len(list)-1]
		}
	default:
		arg.data, err = callBuiltin(name, arg.data)
	}
	return arg, err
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
		if err == nil {
			operands, err = appendFlattened(operands, x)
		}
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

// evalLoop evaluates a function that iterates over a list: all, any, none, one, count, filter or sum. The
// second argument is the body, which is evaluated for each entry. Without a second argument, the body is the
// entry itself.
func (e *evaluation) evalLoop(name string, args []ast.Node) (value, error) {
	source, err := e.evalNonNil(args[0])
	if err != nil {
		return source, err
	}

	// An empty list counts as missing data. The exception is a search (none, count or filter) in a JSON
	// document, which continues and finds nothing.
	list, err := nonEmptyEntries(source)
	if err != nil {
		isSearch := name == "none" || name == "count" || name == "filter"
		if !isSearch || !e.isEmptyDocumentList(source) {
			return source, err
		}
	}

	// A PointerNode is #, the current entry.
	var body ast.Node = &ast.PointerNode{}
	if len(args) > 1 {
		body = args[1]
	}

	// Loops can be nested, so the entry of the outer loop is restored at the end.
	defer func(outer value) { e.entry = outer }(e.entry)
	setEntry := func(i int) { e.entry = value{list[i], source.part} }
	test := func(i int) (bool, error) {
		setEntry(i)
		return e.evalBool(body)
	}

	switch name {
	case "all", "any", "none":
		// One false entry decides "all", and one true entry decides "any" and "none".
		decisive := name != "all"
		found, err := anyTestReturns(len(list), decisive, test)
		if name == "any" {
			return value{data: found}, err
		}
		return value{data: !found}, err
	case "sum":
		sum := value{0, source.part}
		for i := range list {
			setEntry(i)
			next, err := e.evalNonNil(body)
			if err != nil {
				return next, err
			}
			sum = value{runtime.Add(sum.data, next.data), partOfResult(next, sum)}
		}
		return sum, nil
	}

	// filter, count and one need the result of the body for every entry.
	matching := []any{}
	for i, entry := range list {
		holds, err := test(i)
		if err != nil {
			return source, err
		}
		if holds {
			matching = append(matching, entry)
		}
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

// isEmptyDocumentList reports whether x is an empty list in a JSON document. A service uses such a list to
// report that it has no alerts or errors, so a search in it validly finds nothing. In contrast, an empty
// answer of Prometheus means only that nothing was measured.
func (e *evaluation) isEmptyDocumentList(x value) bool {
	list, isList := entries(x.data)
	return e.form == Document && isList && len(list) == 0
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
