package config_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/pkg/config"
)

// TestRenames: registry.names keeps its order, can be compared, and has errors with line numbers.
func TestRenames(t *testing.T) {
	with := func(rules string) string {
		return strings.Replace(province, "  type: oci", "  type: oci\n  names:\n"+rules, 1)
	}
	c, err := config.Parse("f.yaml", []byte(with("  - {match: library/app, as: x/app}\n  - match: \"library/**\"\n    as: \"mirror/**\"\n")), none)
	if err != nil {
		t.Fatal(err)
	}
	want := []config.Rename{{Match: "library/app", As: "x/app"}, {Match: "library/**", As: "mirror/**"}}
	if got := c.Registry.Names.List(); !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
	for _, tt := range []struct{ name, in, want string }{
		{"no list", strings.Replace(province, "  type: oci", "  type: oci\n  names: mirror", 1), `f.yaml:12: registry.names: "mirror" is not a list of rules; write one such as [{match:`},
		{"no rule", with("  - mirror\n"), `f.yaml:13: registry.names: "mirror" is not a rule; write one such as {match:`},
		{"unknown key", with("  - {match: a, as: b}\n  - {match: c, to: d}\n"), "f.yaml:14: unknown key registry.names.to"},
		{"two images of one name", with("  - {match: a/**, as: m/**}\n  - {match: b/**, as: m/**}\n"), `f.yaml:14: registry.names: "a/x" and "b/x" would both be "m/x"`},
		{"no pattern", with("  - {match: a/**, as: m/**}\n  - {match: \"B/{x,y}\", as: n}\n"), `f.yaml:14: registry.names: "B/{x,y}" is not a valid repository pattern`},
		{"headquarters", embedded + "  names: [{match: a, as: b}]\n", "f.yaml:9: registry.names: is only for sites below headquarters"},
		{"witness", strings.Replace(province, "  type: oci\n  url: http://127.0.0.1:5000", "  type: none\n  names: [{match: a, as: b}]", 1), "f.yaml:12: registry.names: is only for sites with a registry"},
	} {
		if _, err := config.Parse("f.yaml", []byte(tt.in), none); err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s: got %v, want %q in it", tt.name, err, tt.want)
		}
	}
}

func TestPlatforms(t *testing.T) {
	with := func(platforms string) string { return province + "subscribe: {platforms: [" + platforms + "]}\n" }
	if c, err := config.Parse("f.yaml", []byte(with("linux/amd64, linux/arm/v7")), none); err != nil || len(c.Subscribe.Platforms) != 2 {
		t.Errorf("got %+v, %v", c, err)
	}
	for _, tt := range []struct{ name, in, want string }{
		{"no platform", with("linux/amd64, arm64"), `f.yaml:14: subscribe.platforms: "arm64" is not a platform; write OS/ARCHITECTURE[/VARIANT]`},
		{"headquarters", embedded + "subscribe: {platforms: [linux/amd64]}\n", "f.yaml:9: subscribe.platforms: is only for sites below headquarters"},
	} {
		if _, err := config.Parse("f.yaml", []byte(tt.in), none); err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s: got %v, want %q in it", tt.name, err, tt.want)
		}
	}
}
