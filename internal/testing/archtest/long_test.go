package archtest_test

import (
	"go/ast"
	"go/token"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// TestLongTests: make test-long selects tests by their names. One with another name would never run in full.
func TestLongTests(t *testing.T) {
	for _, p := range load(t) {
		rel, ok := p.rel()
		runsInFull := rel == "integration/kubernetes" // make test-cluster runs all its tests
		if !ok || runsInFull {
			continue
		}
		for _, file := range slices.Concat(p.TestGoFiles, p.XTestGoFiles) {
			f, fset := parse(t, filepath.Join(p.Dir, file), nil)
			for _, call := range uses(f, "testing", []string{"Short"}) {
				if name := functionAt(f, call.Pos()); !strings.HasPrefix(name, "Test") || !strings.HasSuffix(name, "_Long") {
					t.Errorf("%s/%s:%d: only a test whose name ends in _Long may call testing.Short", rel, file,
						fset.Position(call.Pos()).Line)
				}
			}
		}
	}
}

// functionAt returns the name of the top-level function that contains a position.
func functionAt(f *ast.File, at token.Pos) string {
	for _, decl := range f.Decls {
		if fn, ok := decl.(*ast.FuncDecl); ok && fn.Recv == nil && fn.Pos() <= at && at < fn.End() {
			return fn.Name.Name
		}
	}
	return ""
}
