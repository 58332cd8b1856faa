package condition_test

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/fanout-io/fanout/internal/rules/condition"
)

// TestBefore: of a document, the parts that conditions name are kept.
func TestBefore(t *testing.T) {
	t.Parallel()
	const document = `{"errors":2,"secret":"x","pods":[{"ok":true,"name":"a"},{"ok":false,"name":"b"},{"ok":true,"name":"c"},{"ok":true,"name":"d"}],"none":null}`
	var v any
	if err := json.Unmarshal([]byte(document), &v); err != nil {
		t.Fatal(err)
	}
	for text, want := range map[string]string{
		"result.secret == 'x'": "{}",
		"result.errors <= baseline.errors && baseline.errors < 5": `{"errors":2}`,
		"baseline.pods[1].ok": `{"pods":[null,{"ok":false}]}`,
		"baseline.pods[-1].ok && baseline.pods[0].name == 'a'":      `{"pods":[{"name":"a"},{"ok":true}]}`,
		"baseline.pods[2].ok && baseline.pods[-2].name == 'c'":      `{"pods":[null,null,{"name":"c","ok":true},null]}`,
		"baseline.none?.x == nil && baseline.errors.x == nil":       `{"errors":2,"none":null}`,
		"len(baseline.pods[0]) == 2 && baseline.pods[0].ok":         `{"pods":[{"name":"a","ok":true}]}`,
		"baseline.missing == nil && result.pods[0].name != 'z'":     "{}",
		"len(baseline.pods[1:3]) == 1 || len(baseline.errors) == 1": "",
	} {
		c, err := condition.Parse(text, condition.Document)
		if want == "" {
			if err == nil {
				t.Errorf("%s is accepted", text)
			}
			continue
		} else if err != nil {
			t.Errorf("%s: %v", text, err)
			continue
		}
		if got, err := json.Marshal(condition.BaselineParts(v, c)); err != nil || string(got) != want {
			t.Errorf("%s: %s, %v, want %s", text, got, err, want)
		}
	}
}

// TestBefore_Judged: conditions judge what is kept of a document like the whole document, also where they can't.
func TestBefore_Judged(t *testing.T) {
	t.Parallel()
	rnd := rand.New(rand.NewPCG(1, 2))
	pick := func(from ...string) string { return from[rnd.IntN(len(from))] }
	var value func(depth int) any
	value = func(depth int) any {
		switch kind := rnd.IntN(8); {
		case kind < 3 && depth > 0:
			list := make([]any, rnd.IntN(6))
			for i := range list {
				list[i] = value(depth - 1)
			}
			return list
		case kind < 6 && depth > 0:
			object := map[string]any{}
			for range rnd.IntN(4) {
				object[pick("a", "b", "")] = value(depth - 1)
			}
			return object
		}
		return []any{nil, true, "abc", 1.0, 2.5, 1e300}[rnd.IntN(6)]
	}
	part := func() string {
		text := "baseline"
		for range rnd.IntN(4) {
			text += pick(".a", ".b", "?.a", "[0]", "[1]", "[3]", "[-1]", "[-2]", "[-9]", "[9223372036854775807]", "[1.5]", "[nil]", `["a"]`)
		}
		return text
	}
	judged, held := 0, 0
	for range 2000 {
		text := fmt.Sprintf(pick("%s == %s", "%s == 1 || %s == 1", "len(%s) > len(%s)", "(%s ?? 1) <= (%s ?? 2)", "all(%s, # != nil) && %s != nil",
			"default(%s, 1) == %s", "sum(%s) > 1 || %s != 2.5", `"a" in %s || first(%s) == 1`), part(), part())
		c, err := condition.Parse(text, condition.Document)
		if err != nil {
			continue
		}
		for range 20 {
			whole := value(4)
			data, err := json.Marshal(condition.BaselineParts(whole, c))
			if err != nil {
				t.Fatal(err)
			}
			var kept any
			if err := json.Unmarshal(data, &kept); err != nil {
				t.Fatal(err)
			}
			want, wantErr := c.Holds(nil, whole)
			got, gotErr := c.Holds(nil, kept)
			if got != want || fmt.Sprint(gotErr) != fmt.Sprint(wantErr) {
				all, _ := json.Marshal(whole)
				t.Fatalf("%s: %v, %v for %s, and %v, %v for %s", text, want, wantErr, all, got, gotErr, data)
			}
			if wantErr == nil {
				judged++
			}
			if want {
				held++
			}
		}
	}
	if judged < 1000 || held < 500 {
		t.Errorf("only %d conditions could be judged, and %d held", judged, held)
	}
}
