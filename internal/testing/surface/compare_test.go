package surface

import (
	"reflect"
	"strings"
	"testing"
)

// TestCompare: removed and changed items are reported, and new ones are accepted.
func TestCompare(t *testing.T) {
	released := parse("tool run --fast: bool; default \"false\"\ntool stop\ntool sum --to: string\n")
	now := Items{}
	now.Add("tool run --fast", "bool", `default "true"`, "short -f")
	now.Add("tool sum --to", "string", "optional")
	now.Add("tool new")
	got := compare(released, now)
	if len(got) != 2 || !strings.HasPrefix(got[0], `"tool run --fast" was released with "default \"false\""`) ||
		!strings.HasPrefix(got[1], `"tool stop" was removed`) {
		t.Errorf("got %q", got)
	}
	if again := parse(format(now)); len(compare(now, again)) > 0 || len(compare(again, now)) > 0 {
		t.Errorf("%q was written and read as %q", now, again)
	}
}

// TestJSON: the keys are those that encoding/json writes, including those of embedded and recursive types.
func TestJSON(t *testing.T) {
	type inner struct {
		Name string `json:"name"`
		Size int    `json:"size,omitempty"`
	}
	type tree struct {
		inner
		Name     []string        `json:"name"` // hides the embedded one
		Children []tree          `json:"children"`
		By       map[string]bool `json:"by"`
		Secret   string          `json:"-"`
	}
	got := format(JSON("doc", reflect.TypeFor[tree]()))
	for _, want := range []string{"doc name: list; always there\n", "doc name[]: text\n",
		"doc size: whole number\n", "doc children[]: object\n", "doc by{}: true or false\n"} {
		if !strings.Contains(got, want) {
			t.Errorf("%q is missing from %s", want, got)
		}
	}
	if strings.Contains(strings.ToLower(got), "secret") {
		t.Errorf("a field that is not written has a key: %s", got)
	}
}
