package archtest_test

import (
	"fmt"
	"go/ast"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// maxFunction bounds the lines of a function outside of tests.
const maxFunction = 80

// longBecause in the comment of a function allows it to be longer. The reason follows, for example:
//
//	// methods lists who may call each method. It is long because all of them are in one table.
const longBecause = "is long because "

func TestSize(t *testing.T) {
	for _, p := range load(t) {
		rel, ok := p.rel()
		if !ok || below(rel, "proto") {
			continue
		}
		for _, file := range p.GoFiles {
			text, err := os.ReadFile(filepath.Join(p.Dir, file))
			if err != nil {
				t.Fatal(err)
			}
			for _, complaint := range longFunctions(t, file, text) {
				t.Errorf("%s/%s", rel, complaint)
			}
		}
	}
}

// longFunctions lists the functions of a file that are too long without a reason.
func longFunctions(t *testing.T, file string, src any) []string {
	t.Helper()
	f, fset := parse(t, file, src)
	var out []string
	for _, decl := range f.Decls {
		fn, ok := decl.(*ast.FuncDecl)
		if !ok {
			continue
		}
		begin := fset.Position(fn.Pos()).Line
		lines := fset.Position(fn.End()).Line - begin + 1
		comment := strings.Join(strings.Fields(fn.Doc.Text()), " ")
		if lines > maxFunction && !strings.Contains(comment, longBecause) {
			out = append(out, fmt.Sprintf("%s:%d: %s has %d lines, and may have %d: split it, or write in its comment "+
				"that it %s…", file, begin, fn.Name.Name, lines, maxFunction, longBecause))
		}
	}
	return out
}

func TestSize_LongFunctions(t *testing.T) {
	body := func(lines int) string { return "{" + strings.Repeat("\n", lines-1) + "}\n" }
	src := "package p\nfunc fits() " + body(maxFunction) +
		"func long() " + body(maxFunction+1) +
		"// table lists all. It is long\n// because the list is.\nfunc table() " + body(200)
	got := longFunctions(t, "p.go", src)
	if len(got) != 1 || !slices.ContainsFunc(got, func(s string) bool { return strings.Contains(s, ": long has 81 lines") }) {
		t.Errorf("got %q", got)
	}
}
