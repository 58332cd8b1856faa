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
// Equal notes are printed once.
func (n *Node) Text(style Style) string {
	var rows [][]cell
	var todo todos
	errorsText := ""
	notes := ""
	for _, c := range n.Checks {
		if c.State == checkNotMade {
			note := "\n" + wrap("Note: "+Clean(c.Detail)+".", 0, textWidth)
			if !strings.Contains(notes, note) {
				notes += note
			}
			continue
		}

		stateCell := cell{text: c.State, color: checkColor(c.State)}
		rows = append(rows, []cell{plain(c.Runtime), plain(c.Name), stateCell, plain(c.Detail)})

		// Mend describes the fix.
		todo.add(c.Runtime+", "+c.Name, c.Mend)
		if c.Error != "" {
			errorsText += Clean(c.Runtime+", "+c.Name+": "+c.Error) + "\n"
		}
	}

	if errorsText != "" {
		errorsText = "\n" + style.paint(bold, "Errors") + "\n" + errorsText
	}

	// The limit 0 lists all fixes.
	return table(style, []string{"RUNTIME", "CHECK", "STATE", "DETAIL"}, rows) + notes + errorsText + todo.text(style, 0)
}
