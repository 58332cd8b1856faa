package view

import "slices"

// optionalColumns are the columns that a tree leaves out on a narrow terminal, the least useful one first.
var optionalColumns = []string{"REVISION", "RATE", "REFS LEFT", "CONTACT", "ETA", "BYTES LEFT", "LAG"}

// dropOptionalColumns leaves out columns until each row fits into one line. Only a reason may continue below its row.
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
