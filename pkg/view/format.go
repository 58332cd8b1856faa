package view

import (
	"fmt"
	"strconv"
	"time"

	"github.com/fanout-io/fanout/internal/text/phrase"
)

// countText formats n as a decimal number.
func countText(n uint64) string { return strconv.FormatUint(n, 10) }

// nonzeroText formats n as a decimal number. It returns "" for 0.
func nonzeroText(n uint64) string {
	if n == 0 {
		return ""
	}
	return countText(n)
}

// bytesText formats a size. It returns "" unless the size is positive.
func bytesText(n int64) string {
	if n <= 0 {
		return ""
	}
	return Bytes(n)
}

// Bytes formats a size, such as "1.5 GiB".
func Bytes(n int64) string { return phrase.Bytes(n) }

// rateText formats a number of bytes per second. It returns "" unless the rate is positive.
func rateText(n int64) string {
	if n <= 0 {
		return ""
	}
	return Bytes(n) + "/s"
}

// Plural formats a number with its noun, such as "3 sites". The plural is word with an "s", unless many
// provides another form.
func Plural(n int, word string, many ...string) string { return phrase.Count(n, word, many...) }

// Times formats how often something happened, such as "once" or "3 times".
func Times(n uint32) string {
	if n == 1 {
		return "once"
	}
	return fmt.Sprintf("%d times", n)
}

// Zone is the time zone in which texts display times. JSON and YAML do not use it. A program may set it once,
// when it starts. Agents do not change it, because their texts are read at other places.
var Zone = time.UTC

// timeText formats a time in Zone. It returns "" if t is nil.
func timeText(t *time.Time) string {
	if t == nil {
		return ""
	}
	return t.In(Zone).Format("2006-01-02 15:04:05Z07:00")
}

// asOfSuffix returns the suffix ", as of TIME" for a summary line. It returns "" if t is nil.
func asOfSuffix(t *time.Time) string {
	if t == nil {
		return ""
	}
	return ", as of " + timeText(t)
}

// ago returns the time between then and now, followed by "ago". It returns "now" for less than a second, the
// formatted time itself if now is nil, and "" if then is nil.
func ago(now, then *time.Time) string {
	switch {
	case then == nil:
		return ""
	case now == nil:
		return timeText(then)
	}

	d := now.Sub(*then)
	if d < time.Second {
		return "now"
	}
	return durationText(d) + " ago"
}

// elapsed is like ago, but leaves out the word "ago".
func elapsed(now, then *time.Time) string {
	if now == nil || then == nil || now.Sub(*then) < time.Second {
		return ago(now, then)
	}
	return durationText(now.Sub(*then))
}

// durationText formats a duration for people.
func durationText(d time.Duration) string { return phrase.Span(d) }

// pad makes s safe to print, and appends spaces until it has the given width.
func pad(s string, width int) string { return fmt.Sprintf("%-*s", width, Clean(s)) }
