package yamledit

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"
)

func TestSet(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct{ name, text, key, value, want string }{
		{"no file", "", "url", "https://h", "registry:\n  url: https://h\n"},
		{"no section", "# head\nsite: a", "url", "https://h", "# head\nsite: a\nregistry:\n  url: https://h\n"},
		{"empty section", "registry: # none yet\n  # url: x\nsite: a\n", "url", "https://h", "registry: # none yet\n  url: https://h\n  # url: x\nsite: a\n"},
		{"a value", "registry:\n    url:   'a b'   # the old one\n\nsite: a\n", "url", "https://h", "registry:\n    url:   https://h   # the old one\n\nsite: a\n"},
		{"a value without a comment", "registry:\n  url: \"a # b\"\r\n  type: oci", "url", "https://h", "registry:\n  url: https://h\r\n  type: oci"},
		{"a key without a value", "registry:\n  url:\n  type: oci\n", "url", "https://h", "registry:\n  url: https://h\n  type: oci\n"},
		{"a new key", "registry:\n   type: oci # a\n   # url: x\n   names:\n   - {match: a, as: b}\n", "url", "yes",
			"registry:\n   type: oci # a\n   url: \"yes\"\n   # url: x\n   names:\n   - {match: a, as: b}\n"},
		{"a new key at the end", "registry:\n  type: oci", "url", "https://h", "registry:\n  type: oci\n  url: https://h\n"},
		{"braces", "registry: {type: oci, url: \"a}'b\"} # mine\nsite: a\n", "url", "https://h", "registry: {type: oci, url: 'https://h'} # mine\nsite: a\n"},
		{"a new key in braces", "registry: {type: oci}\n", "url", "https://h", "registry: {type: oci, url: 'https://h'}\n"},
		{"remove", "registry:\n  type: oci\n  url: x # y\n  # z\nsite: a\n", "url", "", "registry:\n  type: oci\n  # z\nsite: a\n"},
		{"remove a mapping", "registry:\n  url:\n    a: b\n    c: [d]\n  type: oci\n", "url", "", "registry:\n  type: oci\n"},
		{"remove in braces", "registry: {url: {a: b}, type: oci}\n", "url", "", "registry: {type: oci}\n"},
		{"remove nothing", "registry: {type: oci}\n", "url", "", "registry: {type: oci}\n"},
		{"characters", "a: 深圳\nregistry: {深: 圳, url: x}\n", "url", "y", "a: 深圳\nregistry: {深: 圳, url: \"y\"}\n"},
		{"an anchor", "a: &r {type: oci}\nregistry: *r\n", "url", "https://h", ""},
		{"several lines", "registry:\n  url: >-\n    a\n    b\n", "url", "https://h", ""},
		{"a comment in braces", "registry: {type: oci, # this\n  url: x}\n", "url", "https://h", ""},
		{"an end", "site: a\n...\n", "url", "https://h", ""},
	} {
		got, err := Set(tt.text, "registry", tt.key, tt.value)
		if got != tt.want || errors.Is(err, ErrLayout) != (tt.want == "") {
			t.Errorf("%s: %v\n%s\nwant\n%s", tt.name, err, got, tt.want)
		}
	}
}

// FuzzSet: whatever the text is, it either has the value and the same comments afterwards, or is refused.
func FuzzSet(f *testing.F) {
	f.Add("registry:\n  type: oci # a\n  # b\n", "https://h")
	f.Add("registry: {type: oci, url: 'x'} # a\n# b\n", "")
	f.Add("registry:\n- a\n", "yes")
	comments := func(text string) (out []string) {
		for line := range strings.Lines(text) {
			if line = strings.TrimSpace(line); strings.HasPrefix(line, "#") {
				out = append(out, line)
			}
		}
		return out
	}
	f.Fuzz(func(t *testing.T, text, value string) {
		got, err := Set(text, "registry", "url", value)
		if err != nil {
			return
		}
		var doc struct{ Registry map[string]any }
		if err := yaml.Unmarshal([]byte(got), &doc); err != nil {
			t.Fatalf("%q: %v", got, err)
		}
		if url, ok := doc.Registry["url"]; ok != (value != "") || ok && url != value {
			t.Errorf("%q has %v, want %q", got, url, value)
		}
		if was, is := comments(text), comments(got); value != "" && !slices.Equal(was, is) {
			t.Errorf("%q had the comments %q, and has %q", text, was, is)
		}
	})
}
