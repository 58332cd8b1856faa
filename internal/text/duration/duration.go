// Package duration reads the durations that users write, in flags and in files.
package duration

import (
	"fmt"
	"regexp"
	"strconv"
	"time"
)

const day = 24 * time.Hour

// maxDays is the limit for a duration that is written with days. It is well below the maximum of
// time.Duration, so the sum of the days and the rest can't overflow.
const maxDays = 36500

// withDays matches a duration that begins with days. It captures the number of days and the rest.
var withDays = regexp.MustCompile(`^(\d+)d([\d.].*)?$`)

// Parse is like time.ParseDuration, but the duration may begin with whole days: 90s, 1d, 1d12h. A day has 24
// hours.
func Parse(text string) (d time.Duration, err error) {
	days := 0
	rest := text
	if m := withDays.FindStringSubmatch(text); m != nil {
		days, err = strconv.Atoi(m[1])
		rest = "0s" + m[2] // The prefix makes an empty rest valid.
	}
	if err == nil {
		d, err = time.ParseDuration(rest)
	}

	isRestTooLong := days > 0 && d > maxDays*day
	if err != nil || days > maxDays || isRestTooLong {
		return 0, fmt.Errorf("%q is not a valid duration, such as 30s, 12h or 1d", text)
	}
	return d + time.Duration(days)*day, nil
}

// InHours rewrites a duration with days in the form that time.ParseDuration accepts. It returns any other text
// unchanged.
func InHours(text string) string {
	if d, err := Parse(text); err == nil && withDays.MatchString(text) {
		return d.String()
	}
	return text
}
