package view

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// To fold a table means to hide its healthy rows, and to print a line that counts them instead. See Style.Fold.

// maxUnfoldedRows is the number of rows up to which a table is displayed in full.
const maxUnfoldedRows = 30

// shouldFold reports whether a table with this number of rows is folded.
func (s Style) shouldFold(rows int) bool { return s.Fold && rows > maxUnfoldedRows }

// concern is how much attention a row needs. A lower value is more urgent.
type concern int

const (
	concernFailed concern = iota
	concernWarning
	concernUnknown
	concernWaiting

	// Rows with concernBusy or a higher value are healthy, and may be hidden.
	concernBusy
	concernIdle
	concernNone
)

// triage sorts a copy of the list by concern, and splits it into the rows to display and the rows to hide:
//
//   - Unhealthy rows are always displayed.
//   - The rows with concernBusy are displayed if the table then has at most maxUnfoldedRows rows, and are
//     otherwise all hidden. The same then applies to concernIdle.
//   - Rows with concernNone are always hidden.
func triage[T any](list []T, concernOf func(T) concern) (displayed, hidden []T) {
	list = slices.Clone(list)
	slices.SortStableFunc(list, func(a, b T) int { return cmp.Compare(concernOf(a), concernOf(b)) })

	var unhealthy, busy, idle int
	for _, row := range list {
		switch level := concernOf(row); {
		case level < concernBusy:
			unhealthy++
		case level == concernBusy:
			busy++
		case level == concernIdle:
			idle++
		}
	}

	displayedCount := unhealthy
	switch {
	case unhealthy+busy+idle <= maxUnfoldedRows:
		displayedCount = unhealthy + busy + idle
	case unhealthy+busy <= maxUnfoldedRows:
		displayedCount = unhealthy + busy
	}

	// The list is sorted, so the displayed rows are its beginning. Their capacity is limited, so that appending
	// to them does not overwrite the hidden rows.
	return list[:displayedCount:displayedCount], list[displayedCount:]
}

// foldedText returns a line that counts the hidden rows by state, and names the flag that displays them. noun
// is the word for one row, such as "site", and states has the state of each hidden row. hasDisplayedRows means
// that other rows are displayed, so that the line reads "3 more sites". It returns "" if no row is hidden.
func foldedText(noun string, states []string, hasDisplayedRows bool) string {
	if len(states) == 0 {
		return ""
	}

	if hasDisplayedRows {
		noun = "more " + noun
	}
	subject := Plural(len(states), noun)
	if len(states) == 1 {
		return subject + " is " + Clean(states[0]) + "; --all lists it.\n"
	}

	counts := map[string]int{}
	var distinct []string // in the order of their first appearance
	for _, state := range states {
		counts[state]++
		if counts[state] == 1 {
			distinct = append(distinct, state)
		}
	}
	if len(distinct) == 1 {
		return subject + " are " + Clean(distinct[0]) + "; --all lists them.\n"
	}

	var parts []string
	for _, state := range distinct {
		parts = append(parts, fmt.Sprintf("%d %s", counts[state], Clean(state)))
	}
	return subject + ": " + strings.Join(parts, ", ") + "; --all lists them.\n"
}
