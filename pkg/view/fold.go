package view

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// maxUnfoldedRows is the number of rows above which a table is long.
const maxUnfoldedRows = 30

// folds reports whether a table with this number of rows is folded.
func (s Style) folds(rows int) bool { return s.Fold && rows > maxUnfoldedRows }

// concern is how much attention a row needs. The most urgent comes first.
type concern int

const (
	concernFailed concern = iota
	concernWarning
	concernUnknown
	concernWaiting
	concernBusy // this and the following ones are healthy
	concernIdle
	concernNone
)

// triage sorts a copy of the list by concern, and splits it into the rows to show and the rows to count. Problems are
// always shown. Healthy rows with the same concern are shown together if the table stays short.
func triage[T any](list []T, concernOf func(T) concern) (displayed, hidden []T) {
	list = slices.Clone(list)
	slices.SortStableFunc(list, func(a, b T) int { return cmp.Compare(concernOf(a), concernOf(b)) })
	n := 0
	for i, x := range list {
		c := concernOf(x)
		last := i == len(list)-1 || concernOf(list[i+1]) != c
		if c < concernBusy || c < concernNone && last && i < maxUnfoldedRows {
			n = i + 1
		}
	}
	return list[:n:n], list[n:]
}

// foldedText counts hidden rows by their states, and says how to see them. more means that other rows are shown.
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
	var parts []string
	for _, st := range states {
		counts[st]++
		if counts[st] == 1 {
			parts = append(parts, st)
		}
	}
	if len(parts) == 1 {
		return subject + " are " + Clean(parts[0]) + "; --all lists them.\n"
	}
	for i, st := range parts {
		parts[i] = fmt.Sprintf("%d %s", counts[st], Clean(st))
	}
	return subject + ": " + strings.Join(parts, ", ") + "; --all lists them.\n"
}
