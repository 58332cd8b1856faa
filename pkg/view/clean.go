package view

import (
	"strings"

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
		case r < 0x20 || r >= 0x7f && r < 0xa0, // C0, DEL, C1
			r >= 0x202a && r <= 0x202e, r >= 0x2066 && r <= 0x2069: // these change the direction of the text
			return '\uFFFD'
		}
		return r
	}, pasted.Pins(s))
}
