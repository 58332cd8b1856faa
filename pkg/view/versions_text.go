package view

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/fanout-io/fanout/internal/names/digests"
)

const (
	// foldRefsAbove is the number of refs that the preview of a promotion lists individually. If there are
	// more, it combines the refs that change in the same way into sets, and lists at most this many sets.
	foldRefsAbove = 20
	// fewRefs is the number of refs that a preview with many refs names before it describes the changes.
	fewRefs = 5
	// maxWaveNames is the number of names to which the list in the column WAVES is shortened.
	maxWaveNames = 3
)

// versionsText returns a table of the images that each wave serves before and after a promotion. Waves that
// serve the same image share a row. A row that names no wave applies to all waves. For example:
//
//	REF            NOW    THEN   WAVES
//	shop/web:live  2.4.1  2.5.0  canary
//	  and 7 more   2.4.0  2.5.0  cities, villages
//
// If there are many refs, the list is folded: the refs that change in the same way form a set that shares its
// rows, as above. showAllOption is the command-line option that lists every ref, for the hint below the table.
func versionsText(s Style, list []VersionChange, showAllOption string) string {
	var sets [][]VersionChange
	if len(list) > foldRefsAbove && !s.All {
		sets = foldVersions(list)
	} else {
		for _, c := range list {
			sets = append(sets, []VersionChange{c})
		}
	}

	// There can be too many sets, too. Those that need attention come first, so the last ones are left out.
	var rows [][]cell
	omittedRefs := 0
	for i, set := range sets {
		if i < foldRefsAbove || s.All {
			rows = append(rows, versionRows(set)...)
		} else {
			omittedRefs += len(set)
		}
	}

	text := table(s, []string{"REF", "NOW", "THEN", "WAVES"}, rows)
	someRefsShareRows := len(sets) < len(list)
	switch {
	case omittedRefs > 0:
		text += fmt.Sprintf("… and %d more; to see all of them, use %s\n", omittedRefs, showAllOption)
	case someRefsShareRows:
		text += fmt.Sprintf("To see all %d refs, use %s\n", len(list), showAllOption)
	}
	return text
}

// versionRows returns the rows for a set of refs that change in the same way. There is a row for each image
// that some waves serve now.
//
// The set must come from foldVersions or have a single ref, so that all refs have the same waves in Now.
func versionRows(set []VersionChange) (rows [][]cell) {
	first := set[0]
	for nowIndex := range first.Now {
		rows = append(rows, currentImageRow(set, nowIndex))
	}
	if len(first.Now) == 0 {
		rows = append(rows, []cell{plain(""), plain("in no group"), plain(first.To.text(ImageVersion{}))})
	}

	// In the column REF, the first row names the first ref, and the second row counts the others.
	const refColumn = 0
	rows[0][refColumn] = cell{text: first.Ref, color: bold}
	if otherRefs := len(set) - 1; otherRefs > 0 {
		if len(rows) == 1 {
			rows = append(rows, []cell{plain("")})
		}
		rows[1][refColumn] = plain(fmt.Sprintf("  and %d more", otherRefs))
	}
	return rows
}

// currentImageRow returns the row for the waves in the entry Now[nowIndex] of a set. It leaves the column REF empty.
func currentImageRow(set []VersionChange, nowIndex int) []cell {
	first := set[0]
	current := first.Now[nowIndex]

	// If the refs have different texts for a cell, the cell has only the version, which all refs of a set share.
	beforeText, afterText := current.texts(first.To)
	for _, other := range set[1:] {
		otherBeforeText, otherAfterText := other.Now[nowIndex].texts(other.To)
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
	return []cell{plain(""), plain(beforeText), {text: afterText, color: color}, plain(waves)}
}

// texts describes the images that the waves serve before and after the promotion.
func (n VersionNow) texts(promoted ImageVersion) (beforeText, afterText string) {
	beforeText = n.Image.text(promoted)
	afterText = promoted.text(n.Image)
	if n.Same(promoted) {
		afterText = "the same"
	}

	if n.Tag == "" {
		return beforeText, afterText
	}

	// The ref is new in these waves, and n.Image belongs to another tag of the repository. Name that tag, unless
	// the text already begins with it.
	if n.Tag == n.Image.Version {
		return "tag " + beforeText, afterText
	}
	return "tag " + n.Tag + ", " + beforeText, afterText
}

// factsText returns the lines below a ref of a rollout: the versions that its image replaces, the commit and the
// source of that image, and the verdict about it. It returns "" if none of these is known.
func (c VersionChange) factsText() string {
	const indent = 4

	var replaced []string
	for _, before := range c.Now {
		if before.Image.Digest != "" && !before.Same(c.To) {
			replaced = append(replaced, cmp.Or(before.Image.Version, digests.Short(before.Image.Digest)))
		}
	}

	text := ""
	if len(replaced) > 0 {
		text += wrap("replaces "+shortList(replaced, maxNamesInNote), indent, textWidth)
	}
	if c.To.Revision != "" {
		text += wrap("commit "+c.To.Revision, indent, textWidth)
	}
	if c.To.Source != "" {
		text += wrap("source "+c.To.Source, indent, textWidth)
	}
	return text + wrap(c.Verdict.text(), indent, textWidth)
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
		hasNoImage := n.Image.Digest == ""
		isOfOtherTag := n.Tag != ""
		key += fmt.Sprintf(" %q %q %t %t %t %t",
			n.Waves, n.Image.Version, n.Same(c.To), hasNoImage, isOfOtherTag, n.Backwards)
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
