package view

import "slices"

// optionalColumns are the columns that a tree may leave out on a narrow terminal, the least useful column
// first.
var optionalColumns = []string{"REVISION", "RATE", "REFS LEFT", "CONTACT", "ETA", "BYTES LEFT", "LAG"}

// dropOptionalColumns removes empty and optional columns from the table of a tree until each row fits into one
// line of the given width, or no optional column is left. The column REASON does not have to fit, because it
// can continue below its row. It may modify rows.
func dropOptionalColumns(width int, head []string, rows [][]cell) ([]string, [][]cell) {
	if countFittingColumns(columnWidths(head, rows, width), width) == len(head) {
		return head, rows
	}

	for _, name := range optionalColumns {
		head, rows, _ = withoutEmptyColumns(head, rows)
		fitCount := countFittingColumns(columnWidths(head, rows, width), width)
		if fitCount == len(head) || head[fitCount] == "REASON" {
			break
		}

		// Empty the column, so that the next call of withoutEmptyColumns removes it.
		column := slices.Index(head, name)
		for _, row := range rows {
			if column >= 0 && column < len(row) {
				row[column] = cell{}
			}
		}
	}

	head, rows, _ = withoutEmptyColumns(head, rows)
	return head, rows
}
