package view

import (
	"strings"
	"unicode"

	"github.com/fanout-io/fanout/internal/names/pasted"
)

// Clean makes untrusted text safe to print. It puts the text on one line, and replaces control characters,
// which also disables escape sequences. It writes the refs of pins (images that are published by their digest)
// as REPOSITORY@DIGEST.
func Clean(s string) string {
	return strings.Map(func(r rune) rune {
		switch {
		case r == '\n' || r == '\t' || r == '\r':
			return ' '
		case unicode.IsControl(r), changesDirection(r):
			return '\uFFFD'
		}
		return r
	}, pasted.FormatPins(s))
}

// changesDirection reports whether r is one of the Unicode characters that change the direction of a text.
func changesDirection(r rune) bool {
	isEmbeddingOrOverride := r >= 0x202a && r <= 0x202e
	isIsolate := r >= 0x2066 && r <= 0x2069
	return isEmbeddingOrOverride || isIsolate
}
