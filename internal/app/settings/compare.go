package settings

import (
	"slices"
	"strings"

	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// compare returns the changes from some settings to others, by kind.
func compare(from, to Settings) (changes []*adminv1.SettingChange) {
	before := from.Documents()
	after := to.Documents()
	for _, kind := range Kinds {
		other := func(d Document) bool { return d.Kind != kind }
		old := slices.DeleteFunc(slices.Clone(before), other)
		next := slices.DeleteFunc(slices.Clone(after), other)
		kept := slices.DeleteFunc(slices.Clone(old), func(d Document) bool { return indexOf(next, d) < 0 })
		for i, d := range next {
			c := &adminv1.SettingChange{
				Kind:   kind,
				Name:   d.Name,
				Action: view.SettingCreated,
				Lines:  difference("", d.Text),
			}
			if at := indexOf(old, d); at >= 0 {
				c.Action = view.SettingUnchanged
				c.Lines = difference(old[at].Text, d.Text)
				if old[at].Text != d.Text {
					c.Action = view.SettingChanged
				} else if kept[0].Name != d.Name && kind != KindPlan {
					c.Action = view.SettingMoved
				}
				kept = slices.DeleteFunc(kept, func(k Document) bool { return k.Name == d.Name })
			}
			if kind != KindPlan && kind != KindAccess {
				c.Position = uint32(i + 1)
			}
			changes = append(changes, c)
		}
		for _, d := range old {
			if indexOf(next, d) < 0 {
				changes = append(changes, &adminv1.SettingChange{
					Kind:   kind,
					Name:   d.Name,
					Action: view.SettingDeleted,
					Lines:  difference(d.Text, ""),
				})
			}
		}
	}
	return changes
}

func indexOf(docs []Document, d Document) int {
	return slices.IndexFunc(docs, func(other Document) bool { return other.Name == d.Name })
}

// difference returns the lines that only the old text has, after "-", and then those that only the new one has, after "+".
// If the two have the same lines in another order, it returns all from the first that has moved.
func difference(old, next string) []string {
	a := slices.Collect(strings.Lines(old))
	b := slices.Collect(strings.Lines(next))
	for len(a) > 0 && len(b) > 0 && a[0] == b[0] {
		a = a[1:]
		b = b[1:]
	}
	lines := append(only("- ", a, b), only("+ ", b, a)...)
	if len(lines) == 0 {
		lines = append(only("- ", a, nil), only("+ ", b, nil)...)
	}
	return lines
}

func only(sign string, lines, others []string) []string {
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
