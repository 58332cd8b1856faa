package view

import (
	"slices"
	"strings"
)

// checkNotMade is the state of a check that can't be made on this node.
const checkNotMade = "unknown"

// Node is the document of `node check`, which checks the container runtimes on one node of a cluster.
type Node struct {
	SchemaVersion int         `json:"schemaVersion"`
	Checks        []NodeCheck `json:"checks"`
}

// NodeCheck is the result of one check of a node's container runtime.
type NodeCheck struct {
	Runtime string `json:"runtime"`
	Check
	// Cause is a fixed word for what is wrong. It is empty if nothing is wrong. More causes may be added.
	Cause string `json:"cause,omitempty"`
}

// Failed reports whether a check has failed.
func (n *Node) Failed() bool {
	return slices.ContainsFunc(n.Checks, func(c NodeCheck) bool { return c.State == CheckFail })
}

// Text returns one line for each check, then the errors, and then what to do. Checks that can't be made on
// this node get a note and no line, because a healthy node that pulls from a Harbor always has such checks.
func (n *Node) Text(style Style) string {
	var made, notMade []NodeCheck
	for _, c := range n.Checks {
		if c.State == checkNotMade {
			notMade = append(notMade, c)
		} else {
			made = append(made, c)
		}
	}

	var rows [][]cell
	var fixes todos
	for _, c := range made {
		stateCell := cell{text: c.State, color: checkColor(c.State)}
		rows = append(rows, []cell{plain(c.Runtime), plain(c.Name), stateCell, plain(c.Detail)})
		fixes.add(c.Runtime+", "+c.Name, c.Mend) // Mend describes the fix.
	}

	const noLimit = 0
	return table(style, []string{"RUNTIME", "CHECK", "STATE", "DETAIL"}, rows) +
		nodeNotesText(notMade) + nodeErrorsText(style, made) + fixes.text(style, noLimit)
}

// nodeNotesText returns the detail of each check as a note. Equal notes are printed once.
func nodeNotesText(checks []NodeCheck) (text string) {
	for _, c := range checks {
		note := "\n" + wrap("Note: "+Clean(c.Detail)+".", 0 /* indent */, textWidth)
		if !strings.Contains(text, note) {
			text += note
		}
	}
	return text
}

// nodeErrorsText returns a section with the full errors of checks, or "" if there are none.
func nodeErrorsText(style Style, checks []NodeCheck) string {
	lines := ""
	for _, c := range checks {
		if c.Error != "" {
			lines += Clean(c.Runtime+", "+c.Name+": "+c.Error) + "\n"
		}
	}
	if lines == "" {
		return ""
	}
	return "\n" + style.paint(bold, "Errors") + "\n" + lines
}
