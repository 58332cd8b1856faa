package phrase_test

import (
	"math"
	"testing"

	"github.com/fanout-io/fanout/internal/text/phrase"
)

func TestPhrases(t *testing.T) {
	names := []string{"a", "b", "c"}
	for _, tt := range []struct{ got, want string }{
		{phrase.Count(0, "ref"), "0 refs"},
		{phrase.Count(1, "push", "pushes"), "1 push"},
		{phrase.Count(2, "push", "pushes"), "2 pushes"},
		{phrase.Count(uint64(math.MaxUint64), "ref"), "18446744073709551615 refs"},
		{phrase.Count(uint64(1), "ref"), "1 ref"},
		{phrase.Bytes(3 << 29), "1.5 GiB"},
		{phrase.Bytes(-1), "0 B"},
		{phrase.List(nil, 2), ""},
		{phrase.List(names, 3), "a, b, c"},
		{phrase.List(names, 2), "a, b and 1 more"},
		{phrase.Clip("abc", 3), "abc"},
		{phrase.Clip("abcd", 3), "abc…"},
		{phrase.Clip("广东", 4), "广…"},
	} {
		if tt.got != tt.want {
			t.Errorf("got %q, want %q", tt.got, tt.want)
		}
	}
}
