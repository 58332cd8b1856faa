// Package phrase formats numbers, sizes, lists and long texts for messages that people read.
package phrase

import (
	"fmt"
	"strings"
	"time"
	"unicode"

	"github.com/dustin/go-humanize"
)

// Count returns a number with its noun, such as "2 refs". The plural is the noun with an s appended, unless
// the optional argument plural is given.
func Count[N int | uint32 | uint64 | int64](n N, noun string, plural ...string) string {
	switch {
	case n == 1:
	case len(plural) > 0:
		noun = plural[0]
	default:
		noun += "s"
	}
	return fmt.Sprintf("%d %s", n, noun)
}

// Bytes formats a number of bytes, such as "1.5 GiB". A negative number counts as zero.
func Bytes(n int64) string { return humanize.IBytes(uint64(max(n, 0))) }

// List joins up to limit names with commas, and counts the others: "a, b and 3 more".
func List(names []string, limit int) string {
	if len(names) <= limit {
		return strings.Join(names, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(names[:limit], ", "), len(names)-limit)
}

// Clip cuts a text that is longer than maxBytes to at most that length, and then appends an ellipsis. It never
// splits a character.
func Clip(text string, maxBytes int) string {
	if len(text) <= maxBytes {
		return text
	}
	return strings.ToValidUTF8(text[:maxBytes], "") + "…"
}

// Span formats a duration with at most two units, such as 3h05m. A duration below one second becomes "1s".
func Span(d time.Duration) string {
	switch {
	case d < time.Second:
		return "1s"
	case d < time.Minute:
		return fmt.Sprintf("%ds", d/time.Second)
	case d < time.Hour:
		return fmt.Sprintf("%dm%02ds", d/time.Minute, d%time.Minute/time.Second)
	case d < 24*time.Hour:
		return fmt.Sprintf("%dh%02dm", d/time.Hour, d%time.Hour/time.Minute)
	}
	return fmt.Sprintf("%dd%02dh", d/(24*time.Hour), d%(24*time.Hour)/time.Hour)
}

// PrintableLine converts a text from outside to one printable line of at most maxChars characters. Each run of
// spaces and unprintable characters becomes one space, and a text that is too long ends with an ellipsis.
func PrintableLine(s string, maxChars int) string {
	spaceIfUnprintable := func(r rune) rune {
		if !unicode.IsPrint(r) || r == unicode.ReplacementChar {
			return ' '
		}
		return r
	}
	s = strings.Map(spaceIfUnprintable, strings.ToValidUTF8(s, " "))
	s = strings.Join(strings.Fields(s), " ")

	if r := []rune(s); len(r) > maxChars {
		return string(r[:maxChars-1]) + "…"
	}
	return s
}
