package grouppath_test

import (
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/fanout-io/fanout/internal/names/grouppath"
)

func TestValid(t *testing.T) {
	t.Parallel()
	for path, want := range map[string]bool{
		"hq": true, "hq/guangdong/shenzhen": true, "hq/a.b_c-d/0": true, "hq" + strings.Repeat("/a", 15): true,
		"": false, "/hq": false, "hq/": false, "hq//a": false, "HQ": false, "hq/-a": false, "hq/a.": false,
		"hq/*": false, "hq\n": false, "hq" + strings.Repeat("/a", 16): false,
	} {
		if got := grouppath.Valid(path); got != want {
			t.Errorf("%q: %t, want %t", path, got, want)
		}
	}
}

// TestCompare: paths are ordered like the lists of their parts, whatever characters these contain.
func TestCompare(t *testing.T) {
	path := rapid.StringMatching(`[a-b.\-/0]{0,6}`)
	rapid.Check(t, func(t *rapid.T) {
		a, b := path.Draw(t, "a"), path.Draw(t, "b")
		got, want := grouppath.Compare(a, b), slices.Compare(strings.Split(a, "/"), strings.Split(b, "/"))
		if got != want {
			t.Fatalf("%q, %q: %d, want %d", a, b, got, want)
		}
	})
}

func TestCommon(t *testing.T) {
	for want, groups := range map[string][]string{
		"":         nil,
		"hq":       {"hq/gd/sz", "hq/gdx"},
		"hq/gd":    {"hq/gd/sz", "hq/gd", "hq/gd/gz"},
		"hq/gd/sz": {"hq/gd/sz"},
	} {
		if got := grouppath.Common(groups); got != want {
			t.Errorf("Common(%q) = %q, want %q", groups, got, want)
		}
	}
}
