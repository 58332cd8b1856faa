// Package condition parses and evaluates the conditions of gates, such as result[0] < 0.01.
//
// A gate is an automatic check of a rollout. It queries Prometheus or an HTTP address, and applies its conditions
// to the answer. In a condition, "result" is the current answer, and "baseline" is the answer from before the
// release.
//
// A condition is an expression of expr-lang, as in Argo Rollouts. The features that could need much time or memory
// are not supported, so the cost of an evaluation is at most the length of the condition times the size of the
// answer.
package condition

import (
	"errors"
	"fmt"
	"slices"

	"github.com/expr-lang/expr"
	"github.com/expr-lang/expr/ast"
	"github.com/expr-lang/expr/file"
	"github.com/expr-lang/expr/parser"
	"github.com/expr-lang/expr/types"
)

// Answer is the form of the answer to which a condition applies.
type Answer int

const (
	// Values is a list of numbers. Most Prometheus queries return this form.
	Values Answer = iota
	// Number is a single number. Prometheus returns this form for a scalar.
	Number
	// Document is any JSON value.
	Document
)

// These are the names by which a condition refers to the current answer, and to the answer from before the
// release.
const (
	resultName   = "result"
	baselineName = "baseline"
)

// Condition is a parsed condition.
type Condition struct {
	tree  ast.Node
	form  Answer
	paths []path // the parts of the result and of the baseline that the condition refers to
}

// Parse parses and validates a condition for answers of the given form. Its errors do not explain how to write
// a valid condition. The caller adds that, because it depends on where the text comes from.
func Parse(text string, form Answer) (*Condition, error) {
	tree, err := parser.Parse(text)
	if err != nil {
		return nil, oneLineError(err)
	}

	c := &Condition{tree: tree.Node, form: form}
	if err := c.checkAndCollectPaths(tree.Node, false /* inLoop */); err != nil {
		return nil, err
	}

	// The expression is compiled only so that expr-lang checks its types. The program is never run, because this
	// package evaluates the syntax tree itself. argoFunctions declares the functions that Argo Rollouts adds.
	options := append(argoFunctions, expr.Env(environments[form]), expr.AsBool())
	_, err = expr.Compile(text, options...)
	if err != nil {
		return nil, oneLineError(err)
	}
	return c, nil
}

// environments has the types of "result" and "baseline" for each form of answer.
var environments = map[Answer]types.Map{
	Values:   {resultName: types.TypeOf([]float64{}), baselineName: types.TypeOf([]float64{})},
	Number:   {resultName: types.Float64, baselineName: types.Float64},
	Document: {resultName: types.Any, baselineName: types.Any},
}

// oneLineError rewrites an error of expr-lang as one line, with the position in the condition.
func oneLineError(err error) error {
	var positioned *file.Error
	if errors.As(err, &positioned) {
		return fmt.Errorf("%s at character %d", positioned.Message, positioned.Column+1)
	}
	return err
}

// UsesBaseline reports whether the condition needs the answer from before the release. It returns false if c
// is nil.
func (c *Condition) UsesBaseline() bool {
	return c != nil && slices.ContainsFunc(c.paths, func(p path) bool { return p.root == baselineName })
}

// These are the binary operators and the built-in functions of expr-lang that a condition may use. Ranges,
// variables and regular expressions are not supported.
//
// A loop, such as all or filter, may iterate only over a part of the answer, and a nested loop only over a
// part of the current entry. So the costs of nested loops can't multiply.
var (
	operators = []string{
		"==", "!=", "<", "<=", ">", ">=",
		"&&", "||", "and", "or",
		"+", "-", "*", "/", "%", "**", "^",
		"??", "in", "contains", "startsWith", "endsWith",
	}
	builtins = []string{
		"len", "all", "any", "none", "one", "count", "filter",
		"sum", "mean", "median", "min", "max", "first", "last",
		"abs", "ceil", "floor", "round",
	}
)

// checkAndCollectPaths walks the syntax tree from node down. It returns an error for any feature that conditions
// do not support, and adds the parts of the answer that the condition uses to c.paths. inLoop is true within the
// body of a loop, which is evaluated for each entry of a list.
func (c *Condition) checkAndCollectPaths(node ast.Node, inLoop bool) error {
	if p, ok := pathOf(node); ok {
		return c.addPath(p, inLoop)
	}

	children, err := checkNode(node)
	if err != nil {
		return err
	}
	for _, child := range children {
		if err := c.checkAndCollectPaths(child, inLoop || isLoopBody(node)); err != nil {
			return err
		}
	}
	return nil
}

// addPath adds a reference to a part of the answer, such as result.errors[0], to c.paths. In the body of a loop,
// it refuses a part that can be as large as the answer, since the cost would be quadratic.
func (c *Condition) addPath(p path, inLoop bool) error {
	isWholeList := c.form == Values && len(p.keys) == 0
	mayBeLarge := c.form == Document || isWholeList
	if inLoop && mayBeLarge {
		advice := map[string]string{
			resultName:   "use # for the entry",
			baselineName: "compare the max, min or sum of the list",
		}
		return fmt.Errorf("%s can't be used for each entry of a list; %s", p.root, advice[p.root])
	}

	if !slices.ContainsFunc(c.paths, p.equal) {
		c.paths = append(c.paths, p)
	}
	return nil
}

// checkNode returns an error if node itself is a feature that conditions do not support. Otherwise it returns the
// nodes below it that must be checked too.
func checkNode(node ast.Node) (children []ast.Node, err error) {
	switch n := node.(type) {
	case *ast.NilNode, *ast.BoolNode, *ast.IntegerNode, *ast.FloatNode, *ast.StringNode:
		return nil, nil
	case *ast.PointerNode: // #, the current entry of a loop
		return nil, nil
	case *ast.IdentifierNode:
		// The type check in Parse rejects unknown names, but not $env, which is built into expr-lang.
		if n.Value == "$env" {
			return nil, errors.New("$env is not supported; use result")
		}
		return nil, nil
	case *ast.UnaryNode:
		return []ast.Node{n.Node}, nil
	case *ast.ChainNode: // a?.b
		return []ast.Node{n.Node}, nil
	case *ast.PredicateNode: // the body of a loop
		return []ast.Node{n.Node}, nil
	case *ast.MemberNode: // a.b or a[0]
		if _, ok := constantValue(n.Property); !ok {
			return nil, errors.New("a key or an index must be written as a constant")
		}
		return []ast.Node{n.Node}, nil
	case *ast.BinaryNode:
		if !slices.Contains(operators, n.Operator) {
			return nil, fmt.Errorf("the operator %s is not supported", n.Operator)
		}
		return []ast.Node{n.Left, n.Right}, nil
	case *ast.ConditionalNode:
		return []ast.Node{n.Cond, n.Exp1, n.Exp2}, nil
	case *ast.ArrayNode:
		for _, entry := range n.Nodes {
			if _, ok := constantValue(entry); !ok {
				return nil, errors.New("a list must consist of constants")
			}
		}
		return nil, nil
	case *ast.CallNode: // a function that is not built into expr-lang
		if _, isPlainName := n.Callee.(*ast.IdentifierNode); !isPlainName {
			return nil, errors.New("an answer has no functions")
		}
		return n.Arguments, nil
	case *ast.BuiltinNode:
		if !slices.Contains(builtins, n.Name) {
			return nil, fmt.Errorf("the function %s is not supported", n.Name)
		}
		if len(n.Arguments) == 0 {
			return nil, fmt.Errorf("the function %s needs an argument", n.Name)
		}
		// A loop has its list as the first argument, and its body as the last.
		isLoop := isLoopBody(n.Arguments[len(n.Arguments)-1])
		if isLoop && !isPartOfAnswer(n.Arguments[0]) {
			return nil, fmt.Errorf("%s needs a list from the answer", n.Name)
		}
		return n.Arguments, nil
	}
	return nil, errors.New("only comparisons, arithmetic and functions are supported")
}

// isLoopBody reports whether node is a predicate, which a function evaluates for each entry of a list.
func isLoopBody(node ast.Node) bool {
	_, ok := node.(*ast.PredicateNode)
	return ok
}

// isPartOfAnswer reports whether a node refers to a part of the answer, or to a part of the current entry of a
// loop, which is written as #. A filtered list from the answer also counts.
func isPartOfAnswer(node ast.Node) bool {
	switch n := node.(type) {
	case *ast.ChainNode:
		return isPartOfAnswer(n.Node)
	case *ast.MemberNode:
		return isPartOfAnswer(n.Node)
	case *ast.BuiltinNode:
		return n.Name == "filter" && isPartOfAnswer(n.Arguments[0])
	case *ast.PointerNode:
		return true
	}

	_, ok := pathOf(node)
	return ok
}

// constantValue returns the value of a literal or of a negated integer. It returns false for any other node.
func constantValue(node ast.Node) (any, bool) {
	switch n := node.(type) {
	case *ast.IntegerNode:
		return n.Value, true
	case *ast.FloatNode:
		return n.Value, true
	case *ast.StringNode:
		return n.Value, true
	case *ast.BoolNode:
		return n.Value, true
	case *ast.NilNode:
		return nil, true
	case *ast.UnaryNode:
		i, ok := n.Node.(*ast.IntegerNode)
		if ok && n.Operator == "-" {
			return -i.Value, true
		}
	}
	return nil, false
}
