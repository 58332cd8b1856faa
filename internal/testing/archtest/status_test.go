package archtest_test

import (
	"go/ast"
	"go/token"
	"go/types"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// coverage lists what says which refs a site's report covers. A reader that uses it decides what silence means.
var coverage = []string{"GetPendingFrom", "PendingFrom", "GetUnlistedBelow", "UnlistedBelow", "GetIndexSum", "GetDeferred"}

// knowReports are the packages that write, carry or judge reports.
var knowReports = []string{
	"pkg/agent/internal/site/status", "pkg/agent/internal/site/refs", "pkg/agent/internal/observe/report", "pkg/tree", "proto",
}

// TestOneVerdict: only package status turns a site's report into a state.
func TestOneVerdict(t *testing.T) {
	for _, p := range load(t) {
		rel, _ := p.rel()
		for _, file := range p.GoFiles {
			found := complaints(t, filepath.Join(p.Dir, file), nil, func(f *ast.File, complain complain) {
				checkStateWords(f, complain)
				if rel != knowReports[0] && !belowAny(rel, knowReports[1:]) {
					checkReaders(f, complain)
				}
				if below(rel, "pkg/agent") && rel != knowReports[0] {
					checkDelivered(f, complain)
				}
			})
			for _, complaint := range found {
				t.Errorf("%s:%s", path.Join(rel, file), complaint)
			}
		}
	}
}

func TestOneVerdict_RulesBite(t *testing.T) {
	for src, want := range map[string]int{
		`ok := h.GetPendingFrom() == 0`:                                1,
		`ok := tree.Processed(h, 7) && view.Pending(site, ref) == nil`: 1,
		`s.State = string(states.Delivered)`:                           1,
		`ok := s.GetState() == "delivered" || x.State != "synced"`:     2,
		`switch s.GetState() { case "held", "new": }`:                  1,
		`ok := fabric.At(h, ref, rec).State == states.Delivered`:       0,
	} {
		got := complaints(t, "sample.go", "package p; func f() {"+src+"}", func(f *ast.File, complain complain) {
			checkStateWords(f, complain)
			checkReaders(f, complain)
			checkDelivered(f, complain)
		})
		if len(got) != want {
			t.Errorf("%s: %q", src, got)
		}
	}
}

func checkReaders(f *ast.File, complain complain) {
	ast.Inspect(f, func(n ast.Node) bool {
		if sel, ok := n.(*ast.SelectorExpr); ok &&
			(slices.Contains(coverage, sel.Sel.Name) || types.ExprString(sel) == "tree.Processed") {
			complain(n, "ask package status instead of reading "+sel.Sel.Name)
		}
		return true
	})
}

// checkDelivered finds the only way to put that state into a message.
func checkDelivered(f *ast.File, complain complain) {
	ast.Inspect(f, func(n ast.Node) bool {
		if call, ok := n.(*ast.CallExpr); ok && types.ExprString(call) == "string(states.Delivered)" {
			complain(n, "only package status says that a ref is delivered")
		}
		return true
	})
}

// checkStateWords finds states that are compared with text. It leaves out the words that other things use, too.
func checkStateWords(f *ast.File, complain complain) {
	words := strings.Fields("delivered delivering unsubscribed unpublished drifted synced syncing behind degraded")
	check := func(state, word ast.Expr) {
		text := types.ExprString(state)
		exact := strings.HasSuffix(text, ".GetState()") && types.ExprString(word) == `"held"`
		if lit, ok := word.(*ast.BasicLit); ok && lit.Kind == token.STRING && strings.Contains(text, "State") &&
			(exact || slices.Contains(words, strings.Trim(lit.Value, `"`))) {
			complain(word, "use package states instead of "+lit.Value)
		}
	}
	ast.Inspect(f, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.BinaryExpr:
			check(n.X, n.Y)
		case *ast.SwitchStmt:
			for _, clause := range n.Body.List {
				for _, word := range clause.(*ast.CaseClause).List {
					if n.Tag != nil {
						check(n.Tag, word)
					}
				}
			}
		}
		return true
	})
}
