package view

import (
	"cmp"
	"fmt"
	"slices"
)

const (
	// foldRefsAbove is the number of refs that the preview of a promotion lists individually. If there are
	// more, it combines the refs that change in the same way.
	foldRefsAbove = 20
	// fewRefs is the number of refs that a preview with many refs names before it describes the changes.
	fewRefs = 5
	// maxWaveNames is the number of names to which the list in the column WAVES is shortened.
	maxWaveNames = 3
)

// versionsText returns a table of the images that each wave serves before and after a promotion. Waves that
// serve the same image share a row. A row that names no wave applies to all waves.
//
// If there are many refs, the refs that need attention come first, and refs that change in the same way share
// their rows. showAllOption is the command-line option that lists every ref, for the hint below the table.
func versionsText(s Style, list []VersionChange, showAllOption string) string {
	// The refs in each set share their rows. Unless the list is folded, each ref is a set of its own.
	sets := make([][]VersionChange, 0, len(list))
	if len(list) > foldRefsAbove && !s.All {
		sets = foldVersions(list)
	} else {
		for _, c := range list {
			sets = append(sets, []VersionChange{c})
		}
	}

	var rows [][]cell
	omitted := 0
	for i, refs := range sets {
		if i >= foldRefsAbove && !s.All {
			omitted += len(refs)
			continue
		}

		// The first row names the first ref of the set, and the second row counts the other refs.
		setRows := versionRows(refs)
		if n := len(refs) - 1; n > 0 {
			if len(setRows) == 1 {
				setRows = append(setRows, []cell{{}})
			}
			setRows[1][0] = plain(fmt.Sprintf("  and %d more", n))
		}
		rows = append(rows, setRows...)
	}

	text := table(s, []string{"REF", "NOW", "THEN", "WAVES"}, rows)
	switch {
	case omitted > 0:
		text += fmt.Sprintf("… and %d more; to see all of them, use %s\n", omitted, showAllOption)
	case len(sets) < len(list):
		text += fmt.Sprintf("To see all %d refs, use %s\n", len(list), showAllOption)
	}
	return text
}

// versionRows returns the rows for a set of refs that change in the same way. There is a row for each image
// that some waves serve now, and the first row names the first ref. If the refs have different texts for a
// cell, the cell has only their common version, or "various images".
//
// The set must come from foldVersions or have a single ref, so that all refs have the same waves in Now.
func versionRows(refs []VersionChange) (rows [][]cell) {
	first := refs[0]
	for i, current := range first.Now {
		beforeText, afterText := current.texts(first.To)
		for _, other := range refs[1:] {
			otherBeforeText, otherAfterText := other.Now[i].texts(other.To)
			if otherBeforeText != beforeText {
				beforeText = cmp.Or(current.Image.Version, "various images")
			}
			if otherAfterText != afterText {
				afterText = cmp.Or(first.To.Version, "various images")
			}
		}

		color := ""
		switch {
		case current.Same(first.To):
			color = dim
		case current.Backwards:
			afterText += " (older)"
			color = yellow
		}

		waves := ""
		if len(first.Now) > 1 {
			waves = shortList(current.Waves, maxWaveNames)
		}
		rows = append(rows, []cell{plain(""), plain(beforeText), {text: afterText, color: color}, plain(waves)})
	}

	if len(first.Now) == 0 {
		rows = append(rows, []cell{plain(""), plain("in no group"), plain(first.To.text(ImageVersion{}))})
	}
	// The column REF is empty, except in the first row.
	rows[0][0] = cell{text: first.Ref, color: bold}
	return rows
}

// texts describes the images that the waves serve before and after the promotion.
func (n VersionNow) texts(promoted ImageVersion) (beforeText, afterText string) {
	beforeText = n.Image.text(promoted)
	afterText = promoted.text(n.Image)
	if n.Same(promoted) {
		afterText = "the same"
	}

	// If the ref is new, the current image belongs to another tag, so name that tag.
	switch n.Tag {
	case "":
	case n.Image.Version: // The text already begins with the name of the tag.
		beforeText = "tag " + beforeText
	default:
		beforeText = "tag " + n.Tag + ", " + beforeText
	}
	return beforeText, afterText
}

// foldVersions divides refs into sets that change in the same way: between the same versions, and in the same
// waves. The sets are sorted by VersionChange.rank.
func foldVersions(list []VersionChange) (out [][]VersionChange) {
	setIndex := map[string]int{}
	for _, c := range list {
		key := c.foldKey()
		i, ok := setIndex[key]
		if !ok {
			i = len(out)
			setIndex[key] = i
			out = append(out, nil)
		}
		out[i] = append(out[i], c)
	}

	slices.SortStableFunc(out, func(a, b []VersionChange) int { return a[0].rank() - b[0].rank() })
	return out
}

// foldKey returns a key that is equal for refs that change in the same way.
func (c VersionChange) foldKey() string {
	key := fmt.Sprintf("%q", c.To.Version)
	for _, n := range c.Now {
		key += fmt.Sprintf(" %q %q %t %t %t %t",
			n.Waves, n.Image.Version, n.Same(c.To), n.Image.Digest == "", n.Tag != "", n.Backwards)
	}
	return key
}

// rank returns a lower number for a change that needs more attention. The order is: refs that go back to an
// older image, new refs, refs that differ between waves, other refs that change, and refs that don't change.
func (c VersionChange) rank() int {
	goesBackwards := func(n VersionNow) bool { return n.Backwards }
	lacksRef := func(n VersionNow) bool { return n.Image.Digest == "" || n.Tag != "" }
	differsBetweenWaves := len(c.Now) > 1

	switch {
	case slices.ContainsFunc(c.Now, goesBackwards):
		return 0
	case slices.ContainsFunc(c.Now, lacksRef):
		return 1
	case differsBetweenWaves:
		return 2
	case c.changesAnyWave():
		return 3
	}
	return 4
}
