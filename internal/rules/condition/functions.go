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

// functions declares those that Argo Rollouts adds to the language, for the check of types.
var functions = []expr.Option{
	expr.Function("isNaN", declared, new(func(any) bool)),
	expr.Function("isInf", declared, new(func(any) bool)),
	expr.Function("isNil", declared, new(func(any) bool)),
	expr.Function("default", declared, new(func(any, any) any)),
	expr.Function("asInt", declared, new(func(any) int64)),
	expr.Function("asFloat", declared, new(func(any) float64)),
}

// declared stands for a function in the library's program, which is never run: see evaluation.call.
func declared(...any) (any, error) { return nil, errors.ErrUnsupported }

// call evaluates a function.
func (e *evaluation) call(name string, args []ast.Node) (value, error) {
	switch name {
	case "isNil":
		x, err := e.optional(args[0])
		return value{v: x.v == nil}, err
	case "default":
		if x, err := e.optional(args[0]); err != nil || x.v != nil {
			return x, err
		}
		return e.eval(args[1])
	case "all", "any", "none", "one", "count", "filter", "sum":
		return e.loop(name, args)
	case "min", "max", "mean", "median":
		return e.aggregate(name, args)
	}
	x, err := e.number(args[0])
	if err != nil {
		return x, err
	}
	f, _ := x.v.(float64)
	s, _ := x.v.(string)
	switch name {
	case "isNaN":
		x.v = e.expect(x, math.IsNaN(f))
	case "isInf":
		x.v, err = math.IsInf(f, 0), x.missing()
	case "asInt":
		if x.v, err = strconv.ParseInt(s, 10, 64); err != nil { // without the string, which people may not read
			err = errors.New("asInt needs a string with a whole number")
		}
	case "asFloat":
		if x.v, err = strconv.ParseFloat(s, 64); err != nil {
			err = errors.New("asFloat needs a string with a number")
		}
	case "len":
		x.v = builtin.Len(x.v)
		e.expect(x, x.v == 0)
	case "first", "last":
		list, err := filled(x)
		if err != nil {
			return x, err
		}
		x.v = map[string]any{"first": list[0], "last": list[len(list)-1]}[name]
	default:
		x.v, err = library(name, x.v)
	}
	return x, err
}

// library calls a function of the library.
func library(name string, args ...any) (any, error) {
	f := builtin.Builtins[builtin.Index[name]]
	if f.Fast != nil {
		return f.Fast(args[0]), nil
	}
	v, err := f.Func(args...)
	if err != nil {
		return nil, errValues // its text names types of Go
	}
	return v, nil
}

// aggregate evaluates a function of numbers and lists. The result is NaN if one of the numbers is.
func (e *evaluation) aggregate(name string, args []ast.Node) (value, error) {
	var all []value
	var add func(x value) error
	add = func(x value) error {
		if _, isList := entries(x.v); !isList {
			all = append(all, x)
			if x.v == nil {
				return x.missing()
			}
			return nil
		}
		list, err := filled(x)
		for i := 0; err == nil && i < len(list); i++ {
			err = add(value{list[i], x.part})
		}
		return err
	}
	for _, arg := range args {
		x, err := e.eval(arg)
		if err == nil {
			err = add(x)
		}
		if err != nil {
			return x, err
		}
	}
	numbers := make([]any, len(all))
	for i, x := range all {
		numbers[i] = x.v
		if x.missing() != nil {
			return x, nil
		}
	}
	v, err := library(name, numbers)
	return value{v, all[0].part}, err
}

// loop evaluates a function that goes through a list. Without a second argument, the entries themselves count.
func (e *evaluation) loop(name string, args []ast.Node) (value, error) {
	x, err := e.number(args[0])
	if err != nil {
		return x, err
	}
	list, err := filled(x)
	searches := name == "none" || name == "count" || name == "filter"
	if err != nil && (!searches || !e.saysNone(x)) {
		return x, err
	}
	var body ast.Node = &ast.PointerNode{}
	if len(args) > 1 {
		body = args[1]
	}
	defer func(outer value) { e.entry = outer }(e.entry)
	enter := func(i int) { e.entry = value{list[i], x.part} }
	test := func(i int) (bool, error) {
		enter(i)
		return e.truth(body)
	}
	switch name {
	case "all", "any", "none":
		found, err := some(len(list), name != "all", test)
		return value{v: found == (name == "any")}, err
	case "sum":
		sum := value{0, x.part}
		for i := range list {
			enter(i)
			next, err := e.number(body)
			if err != nil {
				return next, err
			}
			sum = value{runtime.Add(sum.v, next.v), origin(next, sum)}
		}
		return sum, nil
	}
	kept := []any{}
	for i, entry := range list {
		if holds, err := test(i); err != nil {
			return x, err
		} else if holds {
			kept = append(kept, entry)
		}
	}
	v := map[string]any{"filter": kept, "count": len(kept), "one": len(kept) == 1}[name]
	return value{v, "filter(" + x.part + ")"}, nil
}

// saysNone reports whether a value is an empty list in a document. That is how a service says that it has no alerts or
// errors, so a search in it finds nothing. An empty answer of Prometheus only says that nothing was measured.
func (e *evaluation) saysNone(x value) bool {
	list, isList := entries(x.v)
	return e.about == Document && isList && len(list) == 0
}

// entries returns the entries of a list.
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

// filled returns the entries of a list that must have some.
func filled(x value) ([]any, error) {
	switch list, isList := entries(x.v); {
	case !isList:
		return nil, errValues
	case len(list) == 0:
		return nil, &NoData{part: x.part, why: x.part + " is empty; if that is expected, test for it with len", empty: true}
	default:
		return list, nil
	}
}

// complete returns an error if a list is empty, or lacks the value of an entry.
func complete(x value) error {
	list, err := filled(x)
	for i := 0; err == nil && i < len(list); i++ {
		err = value{list[i], x.part}.missing()
	}
	return err
}
