package settings

import (
	"slices"
	"strings"

	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// noText is the text of a document before its creation, and after its deletion.
const noText = ""

// compare returns one entry for each document that is in from or to, with the change that leads from the first
// settings to the second. The entries are grouped by kind.
func compare(from, to Settings) (changes []*adminv1.SettingChange) {
	before := from.Documents()
	after := to.Documents()
	for _, kind := range Kinds {
		oldDocs := documentsOfKind(before, kind)
		newDocs := documentsOfKind(after, kind)
		changes = append(changes, compareNewDocuments(oldDocs, newDocs)...)
		changes = append(changes, deletions(oldDocs, newDocs)...)
	}
	return changes
}

func documentsOfKind(docs []Document, kind string) []Document {
	return slices.DeleteFunc(slices.Clone(docs), func(d Document) bool { return d.Kind != kind })
}

// compareNewDocuments returns one entry for each of newDocs, in their order. All documents have the same kind.
func compareNewDocuments(oldDocs, newDocs []Document) (changes []*adminv1.SettingChange) {
	keptPlace := findKeptPlaces(oldDocs, newDocs)
	for i, d := range newDocs {
		oldText, existed := noText, false
		if at := indexOf(oldDocs, d); at >= 0 {
			oldText, existed = oldDocs[at].Text, true
		}

		change := &adminv1.SettingChange{Kind: d.Kind, Name: d.Name, Lines: diffLines(oldText, d.Text)}
		switch {
		case !existed:
			change.Action = view.SettingCreated
		case oldText != d.Text:
			change.Action = view.SettingChanged
		case keptPlace[i] || d.Kind == KindPlan: // the order of plans does not matter
			change.Action = view.SettingUnchanged
		default:
			change.Action = view.SettingMoved
		}

		// Position is the place in the order of precedence, from 1. Plans and the Access document have no such
		// order.
		if d.Kind != KindPlan && d.Kind != KindAccess {
			change.Position = uint32(i + 1)
		}
		changes = append(changes, change)
	}
	return changes
}

// findKeptPlaces reports for each of newDocs whether it existed before, and has overtaken no other document. For
// example, if A, B, C become C, A, B, then A and B have kept their places.
func findKeptPlaces(oldDocs, newDocs []Document) (keptPlace []bool) {
	// queue has the documents that are still to come in newDocs, in their old order.
	queue := slices.DeleteFunc(slices.Clone(oldDocs), func(old Document) bool { return indexOf(newDocs, old) < 0 })
	for _, d := range newDocs {
		isFirstInQueue := indexOf(queue, d) == 0
		keptPlace = append(keptPlace, isFirstInQueue)
		queue = slices.DeleteFunc(queue, func(old Document) bool { return old.Name == d.Name })
	}
	return keptPlace
}

// deletions returns one entry for each of oldDocs that newDocs lacks.
func deletions(oldDocs, newDocs []Document) (changes []*adminv1.SettingChange) {
	for _, d := range oldDocs {
		if indexOf(newDocs, d) < 0 {
			changes = append(changes, &adminv1.SettingChange{
				Kind:   d.Kind,
				Name:   d.Name,
				Action: view.SettingDeleted,
				Lines:  diffLines(d.Text, noText),
			})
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

	// Drop the lines with which both texts begin.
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
	unmatched := map[string]int{} // how many copies of each line in others have no partner yet
	for _, line := range others {
		unmatched[line]++
	}

	out := []string{}
	for _, line := range lines {
		if unmatched[line] > 0 {
			unmatched[line]--
			continue
		}
		out = append(out, sign+strings.TrimSuffix(line, "\n"))
	}
	return out
}
