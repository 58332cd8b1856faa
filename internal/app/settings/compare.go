package settings

import (
	"slices"
	"strings"

	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// compare returns one entry for each document that is in from or to, with the change that leads from the first
// settings to the second. The entries are grouped by kind. Within a kind, they are in the new order, followed
// by the deleted documents.
func compare(from, to Settings) (changes []*adminv1.SettingChange) {
	before := from.Documents()
	after := to.Documents()
	const noText = "" // the text of a document before its creation, and after its deletion

	for _, kind := range Kinds {
		isOtherKind := func(d Document) bool { return d.Kind != kind }
		oldDocs := slices.DeleteFunc(slices.Clone(before), isOtherKind)
		newDocs := slices.DeleteFunc(slices.Clone(after), isOtherKind)

		// unvisited lists the documents that exist both before and after, in their old order. The loop removes
		// each document that it visits. So a document has kept its place if it is unvisited[0], and has moved
		// otherwise. Plans never count as moved, since their order does not matter.
		unvisited := slices.DeleteFunc(slices.Clone(oldDocs), func(d Document) bool { return indexOf(newDocs, d) < 0 })
		for i, d := range newDocs {
			change := &adminv1.SettingChange{
				Kind:   kind,
				Name:   d.Name,
				Action: view.SettingCreated,
				Lines:  diffLines(noText, d.Text),
			}
			if at := indexOf(oldDocs, d); at >= 0 {
				change.Action = view.SettingUnchanged
				change.Lines = diffLines(oldDocs[at].Text, d.Text)
				if oldDocs[at].Text != d.Text {
					change.Action = view.SettingChanged
				} else if unvisited[0].Name != d.Name && kind != KindPlan {
					change.Action = view.SettingMoved
				}
				unvisited = slices.DeleteFunc(unvisited, func(k Document) bool { return k.Name == d.Name })
			}
			// Position is the place in the order of precedence, from 1. Plans and the Access document have no
			// such order.
			if kind != KindPlan && kind != KindAccess {
				change.Position = uint32(i + 1)
			}
			changes = append(changes, change)
		}

		for _, d := range oldDocs {
			if indexOf(newDocs, d) < 0 {
				changes = append(changes, &adminv1.SettingChange{
					Kind:   kind,
					Name:   d.Name,
					Action: view.SettingDeleted,
					Lines:  diffLines(d.Text, noText),
				})
			}
		}
	}
	return changes
}

// indexOf returns the index of the document in docs that has the same name as d, or -1 if there is none.
func indexOf(docs []Document, d Document) int {
	return slices.IndexFunc(docs, func(other Document) bool { return other.Name == d.Name })
}

// diffLines returns the lines that only the old text has, with the prefix "- ", and then the lines that only
// the next text has, with the prefix "+ ". If both texts have the same lines in a different order, it returns
// all lines of both, from the first line that has moved.
func diffLines(old, next string) []string {
	oldLines := slices.Collect(strings.Lines(old))
	newLines := slices.Collect(strings.Lines(next))
	for len(oldLines) > 0 && len(newLines) > 0 && oldLines[0] == newLines[0] {
		oldLines = oldLines[1:]
		newLines = newLines[1:]
	}

	lines := append(linesOnlyIn("- ", oldLines, newLines), linesOnlyIn("+ ", newLines, oldLines)...)
	if len(lines) == 0 {
		// At most the order differs. Compared with no other lines, every remaining line is returned.
		lines = append(linesOnlyIn("- ", oldLines, nil), linesOnlyIn("+ ", newLines, nil)...)
	}
	return lines
}

// linesOnlyIn returns the lines that others lacks, each with sign as its prefix and without its newline.
// Repetitions count: a line that occurs three times in lines and once in others is returned twice.
func linesOnlyIn(sign string, lines, others []string) []string {
	count := map[string]int{}
	out := []string{}
	for _, line := range others {
		count[line]++
	}

	for _, line := range lines {
		count[line]--
		if count[line] < 0 {
			out = append(out, sign+strings.TrimSuffix(line, "\n"))
		}
	}
	return out
}
