// Package boardtext prints the versions of the applications as text.
package boardtext

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/cheggaaa/pb/v3"

	"github.com/fanout-io/fanout/internal/board"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/view"
)

const (
	// widthOfFile is the width that the table may have if the output is no terminal.
	widthOfFile = 120
	// maxNames is the number of groups or sites that one line names.
	maxNames = 5
)

// Overview prints a board with a line for each application.
type Overview struct{ board.Board }

// Text returns the table, followed by the sites and the clusters that need attention.
func (d Overview) Text(style view.Style) string {
	if len(d.Applications) == 0 {
		return limits(d.Board) + "No tag was promoted yet. 'fanoutctl promote' does that.\n"
	}

	text, width := table(d.matrix())
	if width > cmp.Or(style.Width, widthOfFile) {
		text, _ = table(d.list())
	}

	var findings string
	for _, app := range d.Applications {
		findings += findingsOf(app)
	}
	if notes := findings + clustersAge(d.Board); notes != "" {
		text += "\n" + notes
	}
	return limits(d.Board) + text
}

// matrix returns the rows of a table that has a column for each region.
func (d Overview) matrix() [][]string {
	head := []string{"APPLICATION"}
	for _, column := range d.Columns {
		head = append(head, strings.ToUpper(path.Base(column.Group)))
	}

	rows := [][]string{head}
	for _, app := range d.Applications {
		row := []string{app.Name}
		for _, column := range d.Columns {
			text := ""
			if i := slices.IndexFunc(app.Cells, func(c board.Cell) bool { return c.Group == column.Group }); i >= 0 {
				text = cellText(app.Cells[i])
			}
			row = append(row, text)
		}
		rows = append(rows, row)
	}
	return rows
}

// list returns the rows of a table for many regions. Equal cells of an application share a row.
func (d Overview) list() [][]string {
	rows := [][]string{{"APPLICATION", "VERSION", "WHERE"}}
	for _, app := range d.Applications {
		var texts []string
		places := map[string][]string{}
		for _, cell := range app.Cells {
			text := cellText(cell)
			if places[text] == nil {
				texts = append(texts, text)
			}
			places[text] = append(places[text], path.Base(cell.Group))
		}

		slices.SortStableFunc(texts, func(a, b string) int { return cmp.Compare(len(places[b]), len(places[a])) })
		for _, text := range texts {
			where := phrase.List(places[text], maxNames)
			if len(places[text]) == len(d.Columns) {
				where = "everywhere"
			}
			rows = append(rows, []string{app.Name, text, where})
		}
	}
	return rows
}

// cellText returns the versions of a cell, followed by its marks.
func cellText(cell board.Cell) string {
	text := cmp.Or(strings.Join(cell.Versions, ","), "-")
	var marks []string
	for _, mark := range cell.Marks {
		// A list of versions shows a mix by itself.
		if mark != board.Mixed || len(cell.Versions) < 2 {
			marks = append(marks, string(mark))
		}
	}

	if len(marks) == 0 {
		return text
	}
	return text + " (" + strings.Join(marks, ", ") + ")"
}

// findingsOf returns a line for each kind of site or cluster at which an application needs attention.
func findingsOf(app board.Application) string {
	var findings []string
	places := map[string][]string{}
	add := func(finding string, names ...string) {
		if places[finding] == nil {
			findings = append(findings, finding)
		}
		places[finding] = append(places[finding], names...)
	}

	for _, cell := range app.Cells {
		for _, entry := range cell.Entries {
			if entry.Behind || states.Ref(entry.State) == states.Unknown {
				add(fmt.Sprintf("%s, %s", entry.State, describeVersion(entry)), entry.Sites...)
			}
			if entry.Rollout != "" {
				add(describeRollout(entry), entry.Sites...)
			}
		}
		for _, c := range cell.Clusters {
			add(fmt.Sprintf("clusters run %s (%s)", cmp.Or(c.Version, "an unknown image"), c.State), c.Cluster+" in "+c.Group)
		}
	}

	var b strings.Builder
	for _, finding := range findings {
		fmt.Fprintln(&b, view.Clean(app.Name+": "+finding+": "+phrase.List(places[finding], maxNames)))
	}
	return b.String()
}

// describeVersion returns the version of an entry, and the wanted one if that differs.
func describeVersion(entry board.Entry) string {
	text := cmp.Or(entry.Version, "no known version")
	if entry.Modified {
		text += " with other images"
	}
	if states.Ref(entry.State) == states.Unknown && entry.Version != "" {
		text = "last seen with " + text
	}
	if entry.Want != entry.Version {
		text += " instead of " + cmp.Or(entry.Want, "none")
	}
	return text
}

func describeRollout(entry board.Entry) string {
	switch {
	case entry.Phase == "":
		return fmt.Sprintf("%s is not released here (rollout %s)", entry.Next, entry.Rollout)
	case entry.Next == "":
		return fmt.Sprintf("rollout %s (%s)", entry.Rollout, entry.Phase)
	}
	return fmt.Sprintf("rollout %s of %s (%s)", entry.Rollout, entry.Next, entry.Phase)
}

// clustersAge returns the lines that say how current the answers about the clusters are.
func clustersAge(d board.Board) (text string) {
	var answered []time.Time
	var silent []string
	for _, column := range d.Columns {
		for _, g := range column.Groups {
			if g.Error != "" {
				silent = append(silent, g.Group)
			} else if g.ClustersAsOf != nil {
				answered = append(answered, *g.ClustersAsOf)
			}
		}
	}

	if len(answered) > 0 && d.AsOf != nil {
		age := max(d.AsOf.Sub(slices.MinFunc(answered, time.Time.Compare)), time.Second)
		text = "The oldest answer about clusters is " + phrase.Span(age) + " old.\n"
	}
	if len(silent) > 0 {
		text += view.Clean("No answer about the clusters of "+phrase.List(silent, maxNames)+".") + "\n"
	}
	return text
}

// limits returns a line for each reason why the board may be incomplete.
func limits(d board.Board) (text string) {
	if d.NoRoot != "" {
		text += "The output shows only what this agent knows itself, because its group has no root.\n"
	}
	if d.CutOff != nil {
		text += view.Clean(d.CutOff.Group) + " is not attached to a parent: newer revisions from headquarters are missing here.\n"
	}
	return text
}

// Sites prints a board with a line for each site of each application.
type Sites struct{ board.Board }

// Text returns the table.
func (d Sites) Text(view.Style) string {
	rows := [][]string{{"APPLICATION", "GROUP", "SITE", "STATE", "VERSION", "NOTE"}}
	for _, app := range d.Applications {
		for _, cell := range app.Cells {
			i := slices.IndexFunc(d.Columns, func(c board.Column) bool { return c.Group == cell.Group })
			for _, group := range d.Columns[i].Groups {
				rows = append(rows, siteRows(app, cell, group)...)
			}
		}
	}

	text, _ := table(rows)
	if age := clustersAge(d.Board); age != "" {
		text += "\n" + age
	}
	return limits(d.Board) + text
}

// siteRows returns a row for each site of a group that is in a cell.
func siteRows(app board.Application, cell board.Cell, group board.Group) (rows [][]string) {
	var clusterNotes []string
	for _, c := range cell.Clusters {
		if c.Group == group.Group {
			clusterNotes = append(clusterNotes, fmt.Sprintf("%s runs %s (%s)", c.Cluster, cmp.Or(c.Version, "an unknown image"), c.State))
		}
	}

	for _, site := range group.Sites {
		i := slices.IndexFunc(cell.Entries, func(e board.Entry) bool { return slices.Contains(e.Sites, site) })
		if i < 0 {
			continue
		}

		entry := cell.Entries[i]
		notes := slices.Clone(clusterNotes)
		if entry.Rollout != "" {
			notes = append(notes, describeRollout(entry))
		}
		rows = append(rows, []string{app.Name, group.Group, site, entry.State, describeVersion(entry), strings.Join(notes, "; ")})
	}
	return rows
}

// table aligns rows of equal length, and makes their texts safe to print. width is that of the longest line.
func table(rows [][]string) (text string, width int) {
	const gap = 2
	widths := make([]int, len(rows[0]))
	for _, row := range rows {
		for i := range row {
			row[i] = view.Clean(row[i])
			widths[i] = max(widths[i], pb.CellCount(row[i]))
		}
	}

	var b strings.Builder
	for _, row := range rows {
		var line string
		for i, cell := range row {
			line += cell + strings.Repeat(" ", widths[i]+gap-pb.CellCount(cell))
		}
		line = strings.TrimRight(line, " ")
		width = max(width, pb.CellCount(line))
		b.WriteString(line + "\n")
	}
	return b.String(), width
}
