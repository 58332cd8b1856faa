package view

import (
	"cmp"
	"fmt"
	"slices"
)

const (
	// foldRefsAbove is how many refs a preview lists one by one. If there are more, it combines those that change alike.
	foldRefsAbove = 20
	// fewRefs is how many refs of many a preview names before it describes the changes.
	fewRefs = 5
)

// versionsText lists what each wave shows before and after the promotion. Waves that show the same share a row.
// A row that names no wave is about all waves. If there are many refs, those that need attention come first, and
// those that change in the same way share their rows. all is the option that lists every ref.
func versionsText(s Style, list []VersionChange, all string) string {
	alike := make([][]VersionChange, 0, len(list))
	if len(list) > foldRefsAbove && !s.All {
		alike = foldVersions(list)
	} else {
		for _, c := range list {
			alike = append(alike, []VersionChange{c})
		}
	}
	var rows [][]cell
	more := 0
	for i, refs := range alike {
		if i >= foldRefsAbove && !s.All {
			more += len(refs)
			continue
		}
		part := versionRows(refs)
		if n := len(refs) - 1; n > 0 {
			if len(part) == 1 {
				part = append(part, []cell{{}})
			}
			part[1][0] = plain(fmt.Sprintf("  and %d more", n))
		}
		rows = append(rows, part...)
	}
	text := table(s, []string{"REF", "NOW", "THEN", "WAVES"}, rows)
	switch {
	case more > 0:
		text += fmt.Sprintf("… and %d more; to see all of them, use %s\n", more, all)
	case len(alike) < len(list):
		text += fmt.Sprintf("To see all %d refs, use %s\n", len(list), all)
	}
	return text
}

// versionRows returns the rows about refs that change alike. Texts that differ between them are replaced.
func versionRows(refs []VersionChange) (rows [][]cell) {
	c := refs[0]
	for i, n := range c.Now {
		now, then := n.texts(c.To)
		for _, other := range refs[1:] {
			otherNow, otherThen := other.Now[i].texts(other.To)
			if otherNow != now {
				now = cmp.Or(n.Image.Version, "various images")
			}
			if otherThen != then {
				then = cmp.Or(c.To.Version, "various images")
			}
		}
		color := ""
		switch {
		case n.Same(c.To):
			color = dim
		case n.Backwards:
			then += " (older)"
			color = yellow
		}
		waves := ""
		if len(c.Now) > 1 {
			waves = shortList(n.Waves, 3)
		}
		rows = append(rows, []cell{plain(""), plain(now), {text: then, color: color}, plain(waves)})
	}
	if len(c.Now) == 0 {
		rows = append(rows, []cell{plain(""), plain("in no group"), plain(c.To.text(ImageVersion{}))})
	}
	rows[0][0] = cell{text: c.Ref, color: bold}
	return rows
}

// texts describes what some waves show before and after the promotion.
func (n VersionNow) texts(to ImageVersion) (now, then string) {
	now = n.Image.text(to)
	then = to.text(n.Image)
	if n.Same(to) {
		then = "the same"
	}
	switch n.Tag {
	case "":
	case n.Image.Version: // the text begins with it
		now = "tag " + now
	default:
		now = "tag " + n.Tag + ", " + now
	}
	return now, then
}

// foldVersions combines refs that change alike: between the same versions, in the same waves. First come those that go back to an
// older image, then new ones, and those that differ between waves; last those that don't change.
func foldVersions(list []VersionChange) (out [][]VersionChange) {
	at := map[string]int{}
	for _, c := range list {
		key := c.alike()
		i, ok := at[key]
		if !ok {
			i = len(out)
			at[key] = i
			out = append(out, nil)
		}
		out[i] = append(out[i], c)
	}
	slices.SortStableFunc(out, func(a, b []VersionChange) int { return a[0].rank() - b[0].rank() })
	return out
}

// alike returns a text that is equal for refs that change alike.
func (c VersionChange) alike() string {
	key := fmt.Sprintf("%q", c.To.Version)
	for _, n := range c.Now {
		key += fmt.Sprintf(" %q %q %t %t %t %t", n.Waves, n.Image.Version, n.Same(c.To), n.Image.Digest == "", n.Tag != "", n.Backwards)
	}
	return key
}

// rank orders changes by how much they need attention.
func (c VersionChange) rank() int {
	has := func(f func(VersionNow) bool) bool { return slices.ContainsFunc(c.Now, f) }
	switch {
	case has(func(n VersionNow) bool { return n.Backwards }):
		return 0
	case has(func(n VersionNow) bool { return n.Image.Digest == "" || n.Tag != "" }):
		return 1
	case len(c.Now) > 1:
		return 2
	case has(func(n VersionNow) bool { return !n.Same(c.To) }):
		return 3
	}
	return 4
}
