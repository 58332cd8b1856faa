package view_test

import (
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/fanout-io/fanout/pkg/view"
)

// TestYAML_Quotes: keys and values have the same quotes as in the files that are written from Go values.
func TestYAML_Quotes(t *testing.T) {
	for _, text := range []string{"no", "Y", "OFF", "True", "12:30", "-1:02:03.5", "0755", "1.10", "1e3", "1_000",
		"null", "~", "", "2026-01-02", "**", "north", "app:1", "12:60"} {
		doc := map[string]string{text: text}
		want, err := yaml.Marshal(doc)
		if err != nil {
			t.Fatal(err)
		}
		var got strings.Builder
		if err := view.YAML(&got, doc); err != nil || got.String() != "---\n"+string(want) {
			t.Errorf("got %q, %v, want %q", got.String(), err, want)
		}
	}
}
