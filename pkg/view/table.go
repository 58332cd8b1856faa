package view

import (
	"slices"
	"strings"

	"github.com/cheggaaa/pb/v3"

	"github.com/fanout-io/fanout/internal/names/states"
)

// Style describes how a text is shown.
type Style struct {
	Color bool
	// Width is the number of columns of a terminal. 0: no limit, as in a file.
	Width int
	// Fold puts problems first, and replaces healthy rows with counts that name the flag --all. It applies to a
	// Doctor of any size, and to a Tree, a Where and the preview of a Promotion if they have many rows.
	Fold bool
	// All lists every ref, group and site in the preview of a Promotion. Do not set it together with Fold.
	All bool
}

const (
	bold   = "1"
	dim    = "2"
	red    = "31"
	green  = "32"
	yellow = "33"
	cyan   = "36"
)

// unlimited returns the style for a table whose rows must stay one line each.
func (s Style) unlimited() Style { return Style{Color: s.Color} }

func (s Style) paint(code, text string) string {
	if !s.Color || code == "" || text == "" {
		return text
	}
	return "\x1b[" + code + "m" + text + "\x1b[0m"
}

// stateColor returns the color for a state of a site or ref. The name of the state is always shown too.
func stateColor(state string) string {
	switch ref, site := states.Ref(state), states.Site(state); {
	case site == states.Synced, ref.Is(states.Delivered, Purged):
		return green
	case site == states.Syncing, ref.Is(states.Delivering, PurgeAwaitsGC):
		return cyan
	case site == states.Behind, ref.Is(states.Waiting, states.Held):
		return yellow
	case site.Worse(states.SiteUnknown),
		ref.Is(states.Failed, states.Drifted, states.Unpublished, PurgeKept, PurgeRefused, PurgeTooOld):
		return red
	default: // witness, unsubscribed, unknown, and states of newer agents
		return dim
	}
}

type cell struct {
	text, color   string
	alignRight    bool
	alwaysLabeled bool // it has the name of its column also if it ends a line below its row
}

func plain(text string) cell         { return cell{text: text} }
func number(text string) cell        { return cell{text: text, alignRight: true} }
func state(text string) cell         { return cell{text: text, color: stateColor(text)} }
func labeledNumber(text string) cell { return cell{text: text, alignRight: true, alwaysLabeled: true} }

// table aligns columns. It also makes all cells safe to print. On a terminal that is too narrow, the last columns
// continue in lines of their own below each row.
func table(s Style, head []string, rows [][]cell) string {
	widths := columnWidths(head, rows, s.Width)
	alignRight := make([]bool, len(head))
	for _, row := range rows {
		for i := range row {
			row[i].text = Clean(row[i].text)
			alignRight[i] = alignRight[i] || row[i].alignRight
		}
	}
	fitCount := countFittingColumns(widths, s.Width)
	if head, rows, some := withoutEmptyColumns(head, rows); fitCount < len(widths) && some {
		return table(s, head, rows)
	}
	var b strings.Builder
	headRow := make([]cell, len(head))
	for i, h := range head {
		headRow[i] = cell{text: h, alignRight: alignRight[i]}
	}
	b.WriteString(s.paint(bold, strings.TrimSuffix(s.formatRow(headRow[:fitCount], widths), "\n")) + "\n")
	for _, row := range rows {
		b.WriteString(s.formatRow(row[:min(fitCount, len(row))], widths))
		if len(row) > fitCount {
			b.WriteString(wrap(overflowText(head[fitCount:], row[fitCount:]), continuationIndent, s.Width))
		}
	}
	return b.String()
}

// columnWidths returns the width of each column. On a terminal, a row of one cell is a summary that spans all columns.
func columnWidths(head []string, rows [][]cell, terminalWidth int) []int {
	widths := make([]int, len(head))
	for i, h := range head {
		widths[i] = pb.CellCount(h)
	}
	for _, row := range rows {
		if terminalWidth > 0 && len(row) == 1 {
			continue
		}
		for i, c := range row {
			widths[i] = max(widths[i], pb.CellCount(Clean(c.text)))
		}
	}
	return widths
}

// withoutEmptyColumns removes the columns in which no row has anything. some reports whether there are any.
func withoutEmptyColumns(head []string, rows [][]cell) (keptHead []string, keptRows [][]cell, removedAny bool) {
	keptRows = make([][]cell, len(rows))
	for i, h := range head {
		if i > 0 && !slices.ContainsFunc(rows, func(row []cell) bool { return i < len(row) && row[i].text != "" }) {
			removedAny = true
			continue
		}
		keptHead = append(keptHead, h)
		for r, row := range rows {
			if i < len(row) {
				keptRows[r] = append(keptRows[r], row[i])
			}
		}
	}
	return keptHead, keptRows, removedAny
}

// continuationIndent is the indent of what does not fit beside a row.
const continuationIndent = 4

// countFittingColumns returns how many columns fit into a width, at least one.
func countFittingColumns(widths []int, terminalWidth int) int {
	if terminalWidth <= 0 {
		return len(widths)
	}
	used := -len(columnGap)
	for i, w := range widths {
		used += len(columnGap) + w
		if used > terminalWidth {
			return max(i, 1)
		}
	}
	return len(widths)
}

// overflowText returns the cells of a row with the names of their columns. A text in the last column needs no name.
func overflowText(head []string, row []cell) string {
	var parts []string
	for i, c := range row {
		switch {
		case c.text == "":
		case head[i] == "" || i == len(head)-1 && !c.alwaysLabeled && strings.Contains(c.text, " "):
			parts = append(parts, c.text)
		default:
			parts = append(parts, strings.ToLower(head[i])+" "+c.text)
		}
	}
	return strings.Join(parts, ", ")
}

const columnGap = "  "

// formatRow returns one row. Empty cells at its end leave no spaces.
func (s Style) formatRow(row []cell, widths []int) string {
	var b strings.Builder
	last := len(row) - 1
	for last > 0 && row[last].text == "" {
		last--
	}
	for i, c := range row[:last+1] {
		if i > 0 {
			b.WriteString(columnGap)
		}
		pad := strings.Repeat(" ", max(0, widths[i]-pb.CellCount(c.text)))
		switch {
		case c.alignRight:
			b.WriteString(pad + s.paint(c.color, c.text))
		case i == last:
			b.WriteString(s.paint(c.color, c.text))
		default:
			b.WriteString(s.paint(c.color, c.text) + pad)
		}
	}
	b.WriteByte('\n')
	return b.String()
}

// Fit breaks the lines of a text that are wider than a terminal, at spaces. 0 means no limit.
func Fit(text string, width int) string {
	if width <= continuationIndent {
		return text
	}
	var b strings.Builder
	for line := range strings.Lines(text) {
		for pb.CellCount(strings.TrimSuffix(line, "\n")) > width {
			breakAt := lineBreakIndex(line, width)
			if breakAt < 0 {
				break // one long word, such as a digest
			}
			b.WriteString(strings.TrimRight(line[:breakAt], " ") + "\n")
			line = strings.Repeat(" ", continuationIndent) + strings.TrimLeft(line[breakAt:], " ")
		}
		b.WriteString(line)
	}
	return b.String()
}

// lineBreakIndex returns where to break a line, so that what is before fits into a width, or else the first word; -1 if
// there is only one word.
func lineBreakIndex(line string, width int) int {
	breakAt := -1
	begin := len(line) - len(strings.TrimLeft(line, " "))
	for i := begin; i < len(line); i++ {
		if line[i] != ' ' {
			continue
		}
		if breakAt >= 0 && pb.CellCount(line[:i]) > width {
			break
		}
		breakAt = i
	}
	return breakAt
}
