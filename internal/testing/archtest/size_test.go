package archtest_test

import (
	"fmt"
	"go/ast"
	"go/scanner"
	"go/token"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// maxFunction bounds the lines of code in a function outside of tests. Blank lines and comments do not count.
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
func longFunctions(t *testing.T, file string, src []byte) []string {
	t.Helper()
	f, fset := parse(t, file, src)
	hasCode := linesWithCode(src)

	var out []string
	for _, decl := range f.Decls {
		fn, ok := decl.(*ast.FuncDecl)
		if !ok {
			continue
		}
		begin := fset.Position(fn.Pos()).Line
		lines := 0
		for line := begin; line <= fset.Position(fn.End()).Line; line++ {
			if hasCode[line] {
				lines++
			}
		}

		comment := strings.Join(strings.Fields(fn.Doc.Text()), " ")
		if lines > maxFunction && !strings.Contains(comment, longBecause) {
			out = append(out, fmt.Sprintf("%s:%d: %s has %d lines, and may have %d: split it, or write in its comment "+
				"that it %s…", file, begin, fn.Name.Name, lines, maxFunction, longBecause))
		}
	}
	return out
}

// linesWithCode returns the numbers of the lines that have more than space and comments.
func linesWithCode(src []byte) map[int]bool {
	file := token.NewFileSet().AddFile("", -1, len(src))
	var s scanner.Scanner
	s.Init(file, src, nil, 0)

	lines := map[int]bool{}
	for {
		pos, tok, text := s.Scan()
		if tok == token.EOF {
			return lines
		}

		lines[file.Line(pos)] = true
		if tok == token.STRING {
			// A raw string can span several lines.
			for i := range strings.Count(text, "\n") {
				lines[file.Line(pos)+i+1] = true
			}
		}
	}
}

func TestSize_LongFunctions(t *testing.T) {
	body := func(lines int) string { return "{\n" + strings.Repeat("f()\n\n// A reason.\n", lines-2) + "}\n" }
	src := "package p\nfunc fits() " + body(maxFunction) +
		"func long() " + body(maxFunction+1) +
		"// table lists all. It is long\n// because the list is.\nfunc table() " + body(200)
	got := longFunctions(t, "p.go", []byte(src))
	if len(got) != 1 || !slices.ContainsFunc(got, func(s string) bool { return strings.Contains(s, ": long has 81 lines") }) {
		t.Errorf("got %q", got)
	}
}
