package view

import (
	"slices"
	"strings"
)

// checkNotMade is the state of a check that can't be made on this node.
const checkNotMade = "unknown"

// Node is the document of `node check`.
type Node struct {
	SchemaVersion int         `json:"schemaVersion"`
	Checks        []NodeCheck `json:"checks"`
}

// NodeCheck is the result of one check of a node's container runtime.
type NodeCheck struct {
	Runtime string `json:"runtime"`
	Check
	// Cause is a word for what is wrong; empty: nothing is. More may be added.
	Cause string `json:"cause,omitempty"`
}

// Failed reports whether a check has failed.
func (n *Node) Failed() bool {
	return slices.ContainsFunc(n.Checks, func(c NodeCheck) bool { return c.State == CheckFail })
}

// Text returns one line for each check, then the errors, and then what to do. Checks that can't be made on this node
// share one note, because a healthy node below a Harbor always has them.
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

		rows = append(rows, []cell{plain(c.Runtime), plain(c.Name), {text: c.State, color: checkColor(c.State)}, plain(c.Detail)})
		todo.add(c.Runtime+", "+c.Name, c.Mend)
		if c.Error != "" {
			errorsText += Clean(c.Runtime+", "+c.Name+": "+c.Error) + "\n"
		}
	}
	if errorsText != "" {
		errorsText = "\n" + style.paint(bold, "Errors") + "\n" + errorsText
	}
	return table(style, []string{"RUNTIME", "CHECK", "STATE", "DETAIL"}, rows) + notes + errorsText + todo.text(style, 0)
}
