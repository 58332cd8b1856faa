package view

import "slices"

// optionalColumns are the columns that a tree may leave out on a narrow terminal, the least useful column
// first.
var optionalColumns = []string{"REVISION", "RATE", "REFS LEFT", "CONTACT", "ETA", "BYTES LEFT", "LAG"}

// dropOptionalColumns narrows the table of a tree if it is wider than the terminal. It removes the empty columns,
// and then one optional column after the other, until the table is narrow enough or none is left.
func dropOptionalColumns(width int, head []string, rows [][]cell) ([]string, [][]cell) {
	if len(overflowingColumns(width, head, rows)) == 0 {
		return head, rows
	}

	// This makes a copy, so the loop does not modify the caller's table.
	head, rows, _ = withoutEmptyColumns(head, rows)
	for _, name := range optionalColumns {
		// REASON is the last column. It does not have to fit, because it can continue below its row.
		overflowing := overflowingColumns(width, head, rows)
		if len(overflowing) == 0 || overflowing[0] == "REASON" {
			break
		}
		head, rows = deleteColumn(head, rows, name)
	}
	return head, rows
}

// overflowingColumns returns the headings of the last columns, which do not fit on a terminal of the given width.
func overflowingColumns(width int, head []string, rows [][]cell) []string {
	fitCount := countFittingColumns(columnWidths(head, rows, width), width)
	return head[fitCount:]
}

// deleteColumn removes the column with the given heading, if the table has it. It modifies head and rows.
func deleteColumn(head []string, rows [][]cell, name string) ([]string, [][]cell) {
	column := slices.Index(head, name)
	if column < 0 {
		return head, rows
	}

	for i, row := range rows {
		if column < len(row) { // A summary row has only one cell.
			rows[i] = slices.Delete(row, column, column+1)
		}
	}
	return slices.Delete(head, column, column+1), rows
}
