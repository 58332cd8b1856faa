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
func Parse(text string) (time.Duration, error) {
	d, ok := parse(text)
	if !ok {
		return 0, fmt.Errorf("%q is not a valid duration, such as 30s, 12h or 1d", text)
	}
	return d, nil
}

func parse(text string) (d time.Duration, ok bool) {
	match := withDays.FindStringSubmatch(text)
	if match == nil {
		d, err := time.ParseDuration(text)
		return d, err == nil
	}

	days, err := strconv.Atoi(match[1])
	if err != nil || days > maxDays {
		return 0, false
	}
	rest, err := time.ParseDuration("0s" + match[2]) // The prefix makes an empty rest valid.
	if err != nil {
		return 0, false
	}
	if days > 0 && rest > maxDays*day {
		return 0, false // The sum could overflow.
	}
	return time.Duration(days)*day + rest, true
}

// InHours rewrites a duration with days in the form that time.ParseDuration accepts. It returns any other text
// unchanged.
func InHours(text string) string {
	if d, err := Parse(text); err == nil && withDays.MatchString(text) {
		return d.String()
	}
	return text
}
