package plan

import (
	"fmt"
	"strings"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/text/duration"
)

// MaxSpan is the longest duration of a time range in a window.
const MaxSpan = 31 * 24 * time.Hour

// span is a time range of a window. It begins at each start time of a cron expression.
type span struct {
	start  cron
	length time.Duration
}

// parseSpan reads five cron fields, a slash and a duration: "0 1 * * * / 4h".
func parseSpan(s string) (span, error) {
	// A cron field can contain a slash too, so the duration follows the last one.
	i := strings.LastIndexByte(s, '/')
	if i < 0 || len(strings.Fields(s[:i])) < len(cronFields) {
		return span{}, fmt.Errorf("%s is not a valid time range; write five cron fields, a slash and a duration, such as 0 1 * * * / 4h", quote(s))
	}

	start, err := parseCron(strings.TrimSpace(s[:i]))
	if err != nil {
		return span{}, err
	}
	length, err := parseDuration(strings.TrimSpace(s[i+1:]), time.Minute, MaxSpan)
	if err != nil {
		return span{}, err
	}
	return span{start, length}, nil
}

// spanInHours rewrites the duration of a time range so that it uses hours instead of days. A rollout stores
// its time ranges as text, and agents up to version 0.3.0 would ignore a range whose duration has days.
func spanInHours(s string) string {
	slash := strings.LastIndexByte(s, '/')
	length := strings.TrimSpace(s[slash+1:])

	// Replace only the duration, and keep the spaces around it.
	from := strings.LastIndex(s, length)
	to := from + len(length)
	return s[:from] + duration.InHours(length) + s[to:]
}

// Open reports whether a window is open at the time now. A nil window is always open, and invalid time ranges
// are ignored.
//
// A time range starts when the clocks in tz show the time of its cron fields. It lasts for its duration, even
// past midnight or past its next start. If the clocks are put back, a repeated time counts only the first
// time. If they are put forward, a skipped time counts as the instant of that change.
func Open(w *catalogv1.Window, tz *time.Location, now time.Time) bool {
	if w == nil {
		return true
	}

	for _, text := range w.Allow {
		allowed, err := parseSpan(text)
		if err != nil {
			continue
		}

		// Find the first start that is recent enough to last until now. The range is open if that start exists,
		// and is not in the future.
		start := allowed.start.next(now.Add(-allowed.length), tz)
		if !start.IsZero() && !start.After(now) {
			return true
		}
	}
	return false
}

// Next returns the next time at which a window is open. That is now if the window is open, and the zero time
// if it never opens. See Open.
func Next(w *catalogv1.Window, tz *time.Location, now time.Time) time.Time {
	if Open(w, tz, now) {
		return now
	}

	var first time.Time
	for _, text := range w.Allow {
		allowed, err := parseSpan(text)
		if err != nil {
			continue
		}

		start := allowed.start.next(now, tz)
		if start.IsZero() {
			continue
		}
		if first.IsZero() || start.Before(first) {
			first = start
		}
	}
	return first
}
