package view

import (
	"strings"
	"testing"
)

// TestNode_ChecksNotMade: below a Harbor, a healthy node has only rows that are ok, and one note.
func TestNode_ChecksNotMade(t *testing.T) {
	node := Node{Checks: []NodeCheck{
		{Runtime: "containerd", Check: Check{Name: "site sz-a", State: "ok"}},
		{Runtime: "containerd", Check: Check{Name: "fallback a.test", State: "unknown", Detail: "it was not tested"}},
		{Runtime: "containerd", Check: Check{Name: "fallback b.test", State: "unknown", Detail: "it was not tested"}},
	}}

	text := node.Text(Style{})
	requireOnce(t, text, "containerd", "Note: it was not tested.")
	if strings.Contains(text, "unknown") {
		t.Errorf("a row has the state unknown:\n%s", text)
	}
}
