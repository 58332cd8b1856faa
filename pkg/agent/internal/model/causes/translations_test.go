package causes

import (
	"encoding/json"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

const moduleRoot = "../../../../.."

// TestTranslations: each ID has one format in the sources, and a Chinese text that uses all its arguments.
func TestTranslations(t *testing.T) {
	formats, chinese := writtenSentences(t), chineseTexts(t)
	if len(formats) < 300 {
		t.Errorf("only %d sentences are found", len(formats))
	}
	for id, format := range formats {
		text, translated := chinese[id]
		if !translated {
			t.Errorf("pkg/web/assets/translations.js lacks %q, which is %q", id, format)
			continue
		}
		args := strings.Count(format, "%s")
		for i := range args + 1 {
			if used := strings.Contains(text, fmt.Sprintf("{%d}", i)); used != (i < args) {
				t.Errorf("%s has %d arguments, but its Chinese text is %q", id, args, text)
			}
		}
	}
}

// chineseTexts returns the table of the web page.
func chineseTexts(t *testing.T) map[string]string {
	t.Helper()
	source, err := os.ReadFile(filepath.Join(moduleRoot, "pkg/web/assets/translations.js"))
	if err != nil {
		t.Fatal(err)
	}
	texts := map[string]string{}
	for _, m := range regexp.MustCompile(`(?m)^  "([a-z-]+)": (\[.*\]),$`).FindAllStringSubmatch(string(source), -1) {
		var entry []string
		if err := json.Unmarshal([]byte(m[2]), &entry); err != nil || len(entry) == 0 || texts[m[1]] != "" {
			t.Fatalf("the entry of %s is invalid or repeated: %v", m[1], err)
		}
		texts[m[1]] = entry[0]
	}
	return texts
}

// writtenSentences returns the format of each sentence that the product writes, by its ID.
func writtenSentences(t *testing.T) map[string]string {
	t.Helper()
	formats := map[string]string{}
	add := func(id, format string) {
		if earlier, used := formats[id]; used && earlier != format {
			t.Errorf("%s stands for both %q and %q", id, earlier, format)
		}
		formats[id] = format
	}
	for _, c := range All {
		for _, template := range []template{c.summaryTemplate(), c.fixTemplate()} {
			add(template.id, template.format())
		}
	}
	for _, dir := range []string{"internal", "pkg"} {
		err := filepath.WalkDir(filepath.Join(moduleRoot, dir), func(path string, _ fs.DirEntry, err error) error {
			if strings.HasSuffix(path, ".go") && !strings.HasSuffix(path, "_test.go") && filepath.Base(path) != "template.go" {
				findSentences(t, path, add)
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	return formats
}

// findSentences calls add for each call of sentence.New, and for each template, in a file.
func findSentences(t *testing.T, path string, add func(id, format string)) {
	t.Helper()
	files := token.NewFileSet()
	file, err := parser.ParseFile(files, path, nil, parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}
	constructors := []string{"sentence.New", "storedtext.New"}
	if slices.Contains(constructors, file.Name.Name+".New") {
		constructors = []string{"New"}
	}
	ast.Inspect(file, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.CallExpr:
			if !slices.Contains(constructors, types.ExprString(n.Fun)) || types.ExprString(n.Args[0]) == "quoteID" {
				break
			}
			id, format, args := literal(n.Args[0]), literal(n.Args[1]), len(n.Args)-2
			if id == "" || strings.Count(format, "%s") != args || strings.Count(format, "%") != args {
				t.Errorf("%s: a sentence needs a literal ID, and a literal format with one %%s for each argument", files.Position(n.Pos()))
			}
			add(id, format)
		case *ast.CompositeLit:
			if file.Name.Name == "causes" && types.ExprString(n.Type) == "template" {
				add(literal(n.Elts[0]), template{text: literal(n.Elts[1])}.format())
			}
		}
		return true
	})
}

// literal returns the value of string literals that are joined by +, or "" for another expression.
func literal(e ast.Expr) string {
	switch e := e.(type) {
	case *ast.BasicLit:
		text, _ := strconv.Unquote(e.Value)
		return text
	case *ast.BinaryExpr:
		if x, y := literal(e.X), literal(e.Y); x != "" && y != "" {
			return x + y
		}
	}
	return ""
}
