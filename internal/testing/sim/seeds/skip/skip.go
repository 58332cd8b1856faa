// Package skip has the value of the flag -sim.skip, which lists the actions that a run of the simulation leaves out.
package skip

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
)

// List has numbers of actions. Its text is like "2,5-7,12-". A range may have no end, since nobody knows in advance how many
// actions a bad day draws. List is a flag.Value.
type List []span

// span is a range of numbers that includes both ends.
type span struct{ first, last int }

// endless is the last number of a range that has no end.
const endless = math.MaxInt

// AllBut returns the list of all numbers except the kept ones.
func AllBut(kept []int) List {
	var list List
	next := 0
	for _, number := range slices.Sorted(slices.Values(kept)) {
		if number > next {
			list = append(list, span{next, number - 1})
		}
		next = number + 1
	}
	return append(list, span{next, endless})
}

// Has reports whether the list has a number.
func (l List) Has(number int) bool {
	return slices.ContainsFunc(l, func(s span) bool { return s.first <= number && number <= s.last })
}

// String returns the text that Set reads.
func (l List) String() string {
	var parts []string
	for _, s := range l {
		switch s.last {
		case s.first:
			parts = append(parts, strconv.Itoa(s.first))
		case endless:
			parts = append(parts, fmt.Sprintf("%d-", s.first))
		default:
			parts = append(parts, fmt.Sprintf("%d-%d", s.first, s.last))
		}
	}
	return strings.Join(parts, ",")
}

// Set replaces the list with that of a text.
func (l *List) Set(text string) error {
	*l = nil
	if text == "" {
		return nil
	}

	for part := range strings.SplitSeq(text, ",") {
		s, ok := parseSpan(part)
		if !ok {
			return fmt.Errorf("%q is not a number or a range, such as 2, 5-7 or 12-", part)
		}
		*l = append(*l, s)
	}
	return nil
}

func parseSpan(text string) (_ span, ok bool) {
	from, to, isRange := strings.Cut(text, "-")
	first, err := strconv.Atoi(from)
	switch {
	case err != nil:
		return span{}, false
	case !isRange:
		return span{first, first}, true
	case to == "":
		return span{first, endless}, true
	}

	last, err := strconv.Atoi(to)
	return span{first, last}, err == nil && first <= last
}
