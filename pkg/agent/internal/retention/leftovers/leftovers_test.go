package leftovers

import (
	"fmt"
	"slices"
	"testing"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// A report stays small, and still covers each tag.
func TestSummarize(t *testing.T) {
	for _, c := range []struct {
		name     string
		tags     int
		unlisted []string
	}{
		{"a/r%d", maxTags, nil},
		{"a/r%d", maxTags + 2, []string{"a/r32", "a/r33"}},
		{"a/r%d", 1000, []string{"a/**"}},
		{"p%d/r", 1000, []string{"**"}},
	} {
		var tags []deliveredTag
		for i := range c.tags {
			tags = append(tags, deliveredTag{Ref: catalog.Ref{Repository: fmt.Sprintf(c.name, i), Tag: "1"}})
		}
		got := summarize(tags)
		if len(got.GetTags()) != maxTags || !slices.Equal(got.GetUnlisted(), c.unlisted) {
			t.Errorf("%v: %d tags, and %v", c, len(got.GetTags()), got.GetUnlisted())
		}
	}
}
