// Package message validates the messages that other agents send, and shortens texts before they are sent.
package message

import (
	"errors"
	"fmt"
	"strings"
)

const (
	// MaxReason is the maximum length in bytes of a text for people, such as a reason.
	MaxReason = 2 << 10
	// maxName is the maximum length in bytes of names and other short texts.
	maxName = 512
)

// ErrInvalid means that the other side sent an invalid message.
var ErrInvalid = errors.New("unacceptable message")

// Errorf returns an error that wraps ErrInvalid and describes what is wrong.
func Errorf(format string, args ...any) error {
	return fmt.Errorf("%w: %s", ErrInvalid, fmt.Sprintf(format, args...))
}

// isControl reports whether r is an ASCII control character.
func isControl(r rune) bool { return r < ' ' || r == 0x7f }

// ValidText reports whether names and other short texts have a valid length and no control characters.
func ValidText(words ...string) bool {
	for _, w := range words {
		if len(w) > maxName || strings.ContainsFunc(w, isControl) {
			return false
		}
	}
	return true
}

// Sanitize turns any string into valid UTF-8 that ValidText accepts. It replaces invalid bytes and control
// characters, and cuts the string if it is too long.
func Sanitize(s string) string {
	s = strings.ToValidUTF8(s, "?")
	s = strings.Map(func(r rune) rune {
		if isControl(r) {
			return ' '
		}
		return r
	}, s)

	if len(s) > maxName {
		s = strings.ToValidUTF8(s[:maxName], "") // the cut may have split a character
	}
	return s
}

// Shorten limits a text to MaxReason bytes.
func Shorten(s string) string { return ShortenTo(s, MaxReason) }

// ShortenTo limits a text to limit bytes. A longer text is cut between two characters, and ends with an
// ellipsis.
func ShortenTo(s string, limit int) string {
	const ellipsis = "…"
	if len(s) <= limit {
		return s
	}
	return strings.ToValidUTF8(s[:limit-len(ellipsis)], "") + ellipsis
}
