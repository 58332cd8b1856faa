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

// TestParseNamesMissingQuotes: the error has the line, the key and the value in quotes.
func TestParseNamesMissingQuotes(t *testing.T) {
	for tags, want := range map[string]string{
		"exclude: [*-debug]":                    `f.yaml:16: is not valid YAML: exclude: *-debug needs quotes; write "*-debug"`,
		"exclude: [a, '*b', *-debug, *-debug]":  `f.yaml:16: is not valid YAML: exclude: *-debug needs quotes`,
		"include: [>=2.0 <3] # or >1":           `f.yaml:16: is not valid YAML: include: >=2.0 <3 needs quotes`,
		"include:\n    - v*\n    - >=2":         `f.yaml:18: is not valid YAML: include: >=2 needs quotes`,
		"include: [a,\n      v[0-9]*]":          `f.yaml:17: is not valid YAML: include: v[0-9]* needs quotes`,
		"include:\n    - {a,b}-*":               `f.yaml:17: is not valid YAML: include: {a,b}-* needs quotes`,
		"rules: [{repositories: [**]}]":         `f.yaml:16: is not valid YAML: repositories: ** needs quotes`,
		"include: &a [x]\n    exclude: *a\n  [": "f.yaml:18: is not valid YAML: ",
		"include: latest":                       `f.yaml:16: subscribe.tags.include: "latest" is not a list`,
		"rules: [{include: latest}]":            `f.yaml:16: subscribe.tags.rules.include: "latest" is not a list`,
		"rules: a":                              `f.yaml:16: subscribe.tags.rules: "a" is not a list`,
	} {
		_, err := config.Parse("f.yaml", []byte(province+"subscribe:\n  tags:\n    "+tags+"\n"), none)
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %q in it", tags, err, want)
		}
	}
}

// TestWarningsNameRegularExpressions: such a file loads without a fault, as it did before.
func TestWarningsNameRegularExpressions(t *testing.T) {
	for subscribe, want := range map[string]string{
		"{tags: {include: ['v.*']}}":                               `subscribe.tags.include: "v.*" looks like a regular expression`,
		"{tags: {exclude: ['[0-9]{8}']}}":                          `subscribe.tags.exclude: "[0-9]{8}" looks like`,
		"{tags: {rules: [{repositories: ['team.*']}]}}":            `subscribe.tags.rules[0].repositories: "team.*" looks like`,
		"{exclude: ['app/test.*']}":                                `subscribe.exclude: "app/test.*" looks like`,
		"{tags: {include: ['v2.*', '*-rc.*', 'v[0-9].*', '*.*']}}": "",
		"{tags: {include: ['v[.]*', 'v{1,2}.*']}}":                 "",
	} {
		c, err := config.Parse("f.yaml", []byte(province+"subscribe: "+subscribe+"\n"), none)
		if err != nil || len(c.Faults) > 0 {
			t.Fatalf("%s: %v, %v", subscribe, err, c)
		}
		got := ""
		for _, w := range c.Warnings() {
			if strings.HasPrefix(w.Problem, "subscribe") {
				got += w.String()
			}
		}
		if !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("%s: got %q, want %q", subscribe, got, want)
		}
	}
}
