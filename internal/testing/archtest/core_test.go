package archtest_test

import (
	"go/ast"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// TestCoreTests: make test selects the core tests by their names, so it would silently lose one that is renamed.
func TestCoreTests(t *testing.T) {
	exists := map[string]bool{}
	for _, p := range load(t) {
		if rel, _ := p.rel(); rel != "pkg/agent" && rel != "integration" {
			continue
		}
		for _, file := range slices.Concat(p.TestGoFiles, p.XTestGoFiles) {
			f, _ := parse(t, filepath.Join(p.Dir, file), nil)
			for _, decl := range f.Decls {
				if fn, ok := decl.(*ast.FuncDecl); ok {
					exists[fn.Name.Name] = true
				}
			}
		}
	}
	list, err := os.ReadFile(filepath.Join("..", "..", "..", ".ci", "core-tests"))
	if err != nil {
		t.Fatal(err)
	}
	for name := range strings.SplitSeq(string(list), "\n") {
		if name != "" && !strings.HasPrefix(name, "#") && !exists[name] {
			t.Errorf(".ci/core-tests lists %q, which is not a test in pkg/agent or integration", name)
		}
	}
}
