package textfile

import (
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"
)

// TestYAML: the line is the one with the mistake.
func TestYAML(t *testing.T) {
	for text, want := range map[string]struct {
		line int
		word string
	}{
		"a: 1\nb: 2\nc: [{x: 1, y: [\"**\"}]\n": {3, "close the bracket"},
		"c: [{x: 1, y: [\"**\"}]\n":             {1, "close the bracket"},
		"a: 1\nb: 2\nc: @x\n":                   {3, "cannot start any token"},
		"a: 1\nb: 2\n c: 3\n":                   {3, "not allowed"},
		"a: 1\nb: {c: 1\nd: 2":                  {2, "close the bracket"},
		"a: 1\nb: 1\n- b\n":                     {3, "indentation"},
		"a: *x\n":                               {0, "unknown anchor"},
	} {
		var n yaml.Node
		err := yaml.Unmarshal([]byte(text), &n)
		if err == nil {
			t.Fatalf("%q is YAML", text)
		}
		if line, what := YAMLError(err); line != want.line || !strings.Contains(what, want.word) {
			t.Errorf("%q: %v: line %d: %s", text, err, line, what)
		}
	}
}

func TestParseYAML_NamesATab(t *testing.T) {
	_, _, err := ParseYAML([]byte("a:\n  b: 1\n\tc: 2\n"))
	if err == nil || !strings.HasPrefix(err.Error(), "line 3: is indented by a tab") {
		t.Errorf("got %v", err)
	}
}
