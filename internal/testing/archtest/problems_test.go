package archtest_test

import (
	"go/ast"
	"go/token"
	"go/types"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// TestOneListOfProblems: only internal/domain/problem decides what needs attention, the page reads that from its feed,
// and doctor asks the list about what it measures.
func TestOneListOfProblems(t *testing.T) {
	for _, p := range load(t) {
		rel, _ := p.rel()
		for _, file := range p.GoFiles {
			if path.Join(rel, file) == "pkg/view/problems.go" { // it converts the list
				continue
			}
			for _, complaint := range complaints(t, filepath.Join(p.Dir, file), nil, checkDeciders) {
				t.Errorf("%s:%s", path.Join(rel, file), complaint)
			}
		}
	}
	script, err := os.ReadFile("../../../pkg/web/assets/needs.js")
	if err != nil {
		t.Fatal(err)
	}
	if found := regexp.MustCompile(`get\("(tree|conflicts)"\)|fabric\.js|\.now\(`).Find(script); found != nil {
		t.Errorf("needs.js uses %s; add the rule to internal/domain/problem instead", found)
	}
}

func TestOneListOfProblems_RulesBite(t *testing.T) {
	for src, want := range map[string]int{
		`package web; var p = view.Problem{Cause: "x"}`: 1,
		`package view; var p = Problem{Cause: "x"}`:     1,
		`package view; var p = problem.Problem{}`:       1,
		`package view; var l = notice.Disk(1, 2)`:       1,
		`package advice; var p = Problem{What: "x"}`:    0,

		`package diagnose; var l = notice.Account.Level(1, 2)`:   1,
		`package diagnose; var same = c.Fix == p.Fix`:            1,
		`package diagnose; var same = c.GetMend() != fix`:        1,
		`package diagnose; var has = c.Fix != ""`:                0,
		`package diagnose; var d = notice.AccountLifetime(1, 2)`: 0,
	} {
		if got := complaints(t, "sample.go", src, checkDeciders); len(got) != want {
			t.Errorf("%s: %q", src, got)
		}
	}
}

func checkDeciders(f *ast.File, complain complain) {
	if f.Name.Name == "diagnose" {
		checkDoctor(f, complain)
	}
	presents := f.Name.Name == "view" || f.Name.Name == "web"
	ast.Inspect(f, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.CompositeLit:
			if name := types.ExprString(n.Type); name == "view.Problem" || name == "problem.Problem" || presents && name == "Problem" {
				complain(n, "only view.ProblemsOf makes problems")
			}
		case *ast.CallExpr:
			name := types.ExprString(n.Fun)
			judges := strings.HasPrefix(name, "notice.") && name != "notice.Kind"
			if presents && judges {
				complain(n, "present view.ProblemsOf instead of calling "+name)
			}
		}
		return true
	})
}

// checkDoctor keeps the thresholds out of doctor and why, and forbids them to recognize a problem by its fix.
func checkDoctor(f *ast.File, complain complain) {
	isThreshold := regexp.MustCompile(`^notice\.(.*\.)?(Level|Period|Disk|ReportedDisk|Reserve)$`).MatchString
	isFix := regexp.MustCompile(`\.(Fix|Mend|GetMend\(\))$`).MatchString
	ast.Inspect(f, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.SelectorExpr:
			name := types.ExprString(n)
			isRule := isThreshold(name)
			if isRule {
				complain(n, "pass the facts to applyProblems instead of using "+name)
			}
		case *ast.BinaryExpr:
			x, y := types.ExprString(n.X), types.ExprString(n.Y)
			comparesTexts := (n.Op == token.EQL || n.Op == token.NEQ) && y != `""`
			if comparesTexts && (isFix(x) || isFix(y)) {
				complain(n, "compare causes instead of the texts of fixes")
			}
		}
		return true
	})
}
