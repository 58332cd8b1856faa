package config_test

import (
	"strings"
	"testing"

	"github.com/fanout-io/fanout/pkg/config"
)

func TestParseRefusesTagsThatCannotWork(t *testing.T) {
	for tags, want := range map[string]string{
		"":                               "f.yaml:15: subscribe.tags: has no value",
		"{include: []}":                  "f.yaml:15: subscribe.tags.include: is empty",
		"\n    exclude:\n    - a\n    -": "subscribe.tags.exclude: is empty, or has an entry without a value",
		"\n    exclude:\n    - !dev":     "subscribe.tags.exclude: has an empty entry",
		"\n    include:\n    - v*\n    - '>3 <2'":          "f.yaml:18: subscribe.tags.include: no version is in",
		"{include: ['>=2', '<3']}":                         "write both bounds in one entry",
		"{excludes: [a]}":                                  "unknown key",
		"{rules: [{include: [a]}]}":                        "subscribe.tags.rules[0]: names no repositories",
		"{rules: [{repositories: [App/*]}]}":               "subscribe.tags.rules[0].repositories: no repository can match",
		"{rules: [{repositories: [a/*], exclude: [a:1]}]}": "subscribe.tags.rules[0].exclude: no tag can match",
	} {
		_, err := config.Parse("f.yaml", []byte(province+"subscribe:\n  tags: "+tags+"\n"), none)
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %q in it", tags, err, want)
		}
	}
	if _, err := config.Parse("f.yaml", []byte(embedded+"subscribe: {tags: {include: [a]}}\n"), none); err == nil {
		t.Error("headquarters accepts a filter")
	}
	c, err := config.Parse("f.yaml", []byte(province+"subscribe: {tags: {include: [2.0], exclude: []}}\n"), none)
	if err != nil || c.Subscribe.Tags.Filter().GetInclude()[0] != "2.0" {
		t.Errorf("a number as a tag: %v", err)
	}
}
