package budget

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// FormatDays returns a set of weekdays as ranges, such as "Mon-Wed" and "Sun". Each day has one bit, and bit 0
// is Sunday.
func FormatDays(bits uint32) (ranges []string) {
	// The days are counted from 1 for Monday to 7 for Sunday, so that the week begins with Monday.
	hasDay := func(day int) bool { return day <= 7 && bits>>(day%7)&1 == 1 }
	name := func(day int) string { return time.Weekday(day % 7).String()[:3] }

	for day := 1; day <= 7; day++ {
		if !hasDay(day) {
			continue
		}

		first := day
		for hasDay(day + 1) {
			day++
		}
		// For a single day, Compact turns "Sun-Sun" into "Sun".
		ranges = append(ranges, strings.Join(slices.Compact([]string{name(first), name(day)}), "-"))
	}
	return ranges
}

// FormatMinute formats a minute of the day as a time, such as "08:30".
func FormatMinute(minute uint32) string { return fmt.Sprintf("%02d:%02d", minute/60, minute%60) }
