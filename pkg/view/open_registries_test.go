package view_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/pkg/view"
)

// TestTree_OpenRegistries: one line names the registries to which everybody can push, however many they are.
func TestTree_OpenRegistries(t *testing.T) {
	t.Parallel()
	const warning = "Everybody can push to the registry of "
	tree := view.Tree{Groups: []view.Group{{Group: "hq", Members: []view.Member{{Site: "closed"}}}}}
	if text := tree.Text(view.Style{}); strings.Contains(text, warning) {
		t.Errorf("nothing is open: %s", text)
	}
	for i := range 7 {
		m := view.Member{Site: fmt.Sprintf("s%d", i), RegistryOpen: true}
		tree.Groups[0].Members = append(tree.Groups[0].Members, m)
	}
	want := warning + "s0, s1, s2, s3, s4 and 2 more; set registry.auth in the configuration there\n"
	if text := tree.Text(view.Style{}); !strings.Contains(text, want) {
		t.Errorf("%q is not in:\n%s", want, text)
	}
}
