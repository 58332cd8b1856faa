package view

import (
	"slices"
	"strings"

	"github.com/cheggaaa/pb/v3"

	"github.com/fanout-io/fanout/internal/names/states"
)

// Style describes how a text is displayed.
type Style struct {
	// Color enables colors and bold text.
	Color bool
	// Width is the width of the terminal in characters. It is 0 if there is no limit, as in a file.
	Width int
	// Fold puts problems first, and replaces healthy rows with a count and a hint about the flag --all. It
	// applies to a Doctor of any size. It applies to a Tree, a Where and the preview of a Promotion only if
	// they have many rows.
	Fold bool
	// All lists every ref, group and site in the preview of a Promotion. Do not set it together with Fold.
	All bool
}

// These are the ANSI codes that Style.paint accepts.
const (
	bold   = "1"
	dim    = "2"
	red    = "31"
	green  = "32"
	yellow = "33"
	cyan   = "36"
)

// unlimited returns a style with only the color setting of s. It has no width limit, so each row of a table
// stays on one line.
func (s Style) unlimited() Style { return Style{Color: s.Color} }

// paint wraps text in the ANSI escape sequence for code, if the style uses colors.
func (s Style) paint(code, text string) string {
	if !s.Color || code == "" || text == "" {
		return text
	}
	return "\x1b[" + code + "m" + text + "\x1b[0m"
}

// stateColor returns the color for a state of a site or a ref. The color is only a hint: the name of the state
// is always displayed, too.
func stateColor(state string) string {
	// The caller does not say which of the two it is, so each case checks both. A ref can also be in a state of
	// a purge, which removes an image from all sites.
	ref := states.Ref(state)
	site := states.Site(state)

	switch {
	case site == states.Synced, ref.Is(states.Delivered, Purged):
		return green
	case site == states.Syncing, ref.Is(states.Delivering, PurgeAwaitsGC):
		return cyan
	case site == states.Behind, ref.Is(states.Waiting, states.Held):
		return yellow
	case site.IsWorseThan(states.SiteUnknown),
		ref.Is(states.Failed, states.Drifted, states.Unpublished, PurgeKept, PurgeRefused, PurgeTooOld):
		return red
	default: // witness, unsubscribed, unknown, and states of newer agents
		return dim
	}
}

// cell is one cell of a table.
type cell struct {
	text string
	// color is an ANSI code such as red, or empty.
	color      string
	alignRight bool
	// alwaysLabeled means that the name of the column always precedes the text if the cell is moved below its row.
	// See overflowText.
	alwaysLabeled bool
}

// plain returns a left-aligned cell.
func plain(text string) cell { return cell{text: text} }

// number returns a right-aligned cell.
func number(text string) cell { return cell{text: text, alignRight: true} }

// stateCell returns a cell that displays the state of a site or a ref in its color.
func stateCell(text string) cell { return cell{text: text, color: stateColor(text)} }

// labeledNumber returns a right-aligned cell that keeps the name of its column if it is moved below its row.
func labeledNumber(text string) cell { return cell{text: text, alignRight: true, alwaysLabeled: true} }

// table formats rows in aligned columns, below the headings in head. It makes the texts of all cells safe to
// print, and modifies rows to do so.
//
// If the terminal is too narrow, table first drops the empty columns. The last columns that still do not fit
// continue in separate lines below each row.
func table(s Style, head []string, rows [][]cell) string {
	widths := columnWidths(head, rows, s.Width)
	for _, row := range rows {
		for i := range row {
			row[i].text = Clean(row[i].text)
		}
	}

	fitCount := countFittingColumns(widths, s.Width)
	if fitCount < len(head) {
		// Start again without the empty columns. That call finds no more of them, so it is the last.
		if keptHead, keptRows, removedAny := withoutEmptyColumns(head, rows); removedAny {
			return table(s, keptHead, keptRows)
		}
	}

	var b strings.Builder
	headRow := headingCells(head, rows)
	headLine := strings.TrimSuffix(s.formatRow(headRow[:fitCount], widths), "\n")
	b.WriteString(s.paint(bold, headLine) + "\n")

	for _, row := range rows {
		b.WriteString(s.formatRow(row[:min(fitCount, len(row))], widths))
		if len(row) > fitCount {
			overflow := overflowText(head[fitCount:], row[fitCount:])
			b.WriteString(wrap(overflow, continuationIndent, s.Width))
		}
	}
	return b.String()
}

// headingCells returns the headings as cells. A heading is right-aligned if any cell of its column is.
func headingCells(head []string, rows [][]cell) []cell {
	headings := make([]cell, len(head))
	for i, h := range head {
		headings[i] = plain(h)
	}
	for _, row := range rows {
		for i, c := range row {
			if c.alignRight {
				headings[i].alignRight = true
			}
		}
	}
	return headings
}

// columnWidths returns the width of each column. terminalWidth is 0 if the text is not for a terminal.
func columnWidths(head []string, rows [][]cell, terminalWidth int) []int {
	// CellCount returns the width of a text on a terminal, where a Chinese character takes two places.
	widths := make([]int, len(head))
	for i, h := range head {
		widths[i] = pb.CellCount(h)
	}

	for _, row := range rows {
		isSummary := len(row) == 1
		if isSummary && terminalWidth > 0 {
			continue // On a terminal, a summary spans all columns, so it does not widen the first one.
		}
		for i, c := range row {
			widths[i] = max(widths[i], pb.CellCount(Clean(c.text)))
		}
	}
	return widths
}

// withoutEmptyColumns returns a copy of a table without the columns that are empty in all rows. The first
// column always stays. removedAny reports whether a column was removed.
func withoutEmptyColumns(head []string, rows [][]cell) (keptHead []string, keptRows [][]cell, removedAny bool) {
	keptRows = make([][]cell, len(rows))
	for i, h := range head {
		hasText := func(row []cell) bool { return i < len(row) && row[i].text != "" }
		if i > 0 && !slices.ContainsFunc(rows, hasText) {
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

// continuationIndent is the indent of the lines that continue a row or a line that is too wide for the
// terminal.
const continuationIndent = 4

// countFittingColumns returns how many of the first columns fit on the terminal. The first column always
// counts as fitting. If terminalWidth is 0, all columns fit.
func countFittingColumns(widths []int, terminalWidth int) int {
	if terminalWidth <= 0 {
		return len(widths)
	}

	used := 0
	for i, w := range widths {
		if i > 0 {
			used += len(columnGap)
		}
		used += w
		if used > terminalWidth {
			return max(i, 1)
		}
	}
	return len(widths)
}

// overflowText joins the cells that do not fit beside their row. Each cell is labeled with the name of its
// column, as in "rate 2 MiB/s". The exception is a text of several words in the last column, such as a reason,
// which is clear without a label.
func overflowText(head []string, row []cell) string {
	var parts []string
	for i, c := range row {
		if c.text == "" {
			continue
		}

		isLastColumn := i == len(head)-1
		isFreeText := isLastColumn && !c.alwaysLabeled && strings.Contains(c.text, " ")
		switch {
		case head[i] == "", isFreeText:
			parts = append(parts, c.text)
		default:
			parts = append(parts, strings.ToLower(head[i])+" "+c.text)
		}
	}
	return strings.Join(parts, ", ")
}

// columnGap separates two columns.
const columnGap = "  "

// formatRow returns one row as a line, with each cell padded to the width of its column. Empty cells at the
// end of the row leave no trailing spaces.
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

// Fit breaks the lines of a text that are wider than width at spaces, and indents the continuation lines. A
// width of 0, or one that leaves no room after the indent, means no limit.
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

// lineBreakIndex returns the index of the space at which to break a line: the last space before which the text
// fits into width. If even the first word is too wide, it returns the index of the space after that word. It
// returns -1 if the line has only one word.
func lineBreakIndex(line string, width int) int {
	indent := len(line) - len(strings.TrimLeft(line, " "))
	firstWordLen := strings.IndexByte(line[indent:], ' ')
	if firstWordLen < 0 {
		return -1
	}

	breakAt := indent + firstWordLen
	for i := breakAt + 1; i < len(line); i++ {
		if line[i] != ' ' {
			continue
		}
		if pb.CellCount(line[:i]) > width {
			break
		}
		breakAt = i
	}
	return breakAt
}
