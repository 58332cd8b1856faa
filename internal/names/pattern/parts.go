package pattern

import (
	"regexp"
	"strings"

	"github.com/bmatcuk/doublestar/v4"
)

// inComponents are the characters in the components of a repository's name, and inNames also has what is between them.
const inComponents, inNames = "abcdefghijklmnopqrstuvwxyz0123456789._-", inComponents + "/"

// element is one step of a parsed pattern. A slice of elements is a nondeterministic finite automaton, whose
// states are the positions in the slice. A name matches if it can lead from position 0 to the end.
type part struct {
	chars string // the element stands for one of these
	many  bool   // or for any number of them
	skip  int    // how many elements, from this one on, can be left out together
}

// leadingToken matches the token at the start of a pattern: a class in brackets, an escaped character, or a
// single character.
var single = regexp.MustCompile(`^(?s:\[(?:\\.|[^\]\\])+\]|\\.|.)`)

// firstToken returns the first token of a pattern, which must not be empty. See leadingToken.
func first(pattern string) string {
	if pattern[0] != '[' && pattern[0] != '\\' {
		return pattern[:1]
	}
	return single.FindString(pattern)
}

// charsOf returns the characters of nameChars that a token matches.
func charsOf(one string) string {
	if len(one) == 1 && strings.Contains(inNames, one) {
		return one
	}
	return strings.Map(func(c rune) rune {
		if doublestar.MatchUnvalidated(one, string(c)) {
			return c
		}
		return -1
	}, inNames)
}

// parseElements parses a pattern without alternatives in braces. It gives the wildcards the same meaning as
// doublestar does.
func split(pattern string) (parts []part) {
	begins := true // a component of the name
	for pattern != "" {
		switch {
		case begins && pattern == Everything:
			if len(parts) > 0 {
				parts[len(parts)-1].skip = 2 // a/** also selects a
			}
			return append(parts, part{chars: inNames, many: true})
		case begins && strings.HasPrefix(pattern, "**/"):
			parts = append(parts, part{many: true, skip: 3}, part{chars: inNames, many: true}, part{chars: "/"})
			pattern = pattern[len("**/"):]
		case pattern[0] == '*':
			parts = append(parts, part{chars: inComponents, many: true})
			pattern = strings.TrimLeft(pattern, "*")
			begins = false
		default:
			one := first(pattern)
			parts = append(parts, part{chars: charsOf(one)})
			pattern = pattern[len(one):]
			begins = one == "/"
		}
	}
	return parts
}

// Overlap reports whether some text matches both patterns. They must have no alternatives in braces.
func Overlap(a, b string) bool { return overlap(split(a), split(b)) }

// overlap reports whether some text matches both parsed patterns. It uses dynamic programming, from the ends
// of the patterns to their starts.
func overlap(a, b []part) bool {
	common := make([][]bool, len(a)+1) // whether a text matches the rests of both patterns, which begin at these elements
	for i := len(a); i >= 0; i-- {
		common[i] = make([]bool, len(b)+1)
		for j := len(b); j >= 0; j-- {
			common[i][j] = i == len(a) && j == len(b) ||
				i < len(a) && (a[i].many && common[i+1][j] || a[i].skip > 0 && common[i+a[i].skip][j]) ||
				j < len(b) && (b[j].many && common[i][j+1] || b[j].skip > 0 && common[i][j+b[j].skip]) ||
				i < len(a) && j < len(b) && strings.ContainsAny(a[i].chars, b[j].chars) && common[i+a[i].step()][j+b[j].step()]
		}
	}
	return common[0][0]
}

// step returns how many elements are done after one character.
func (p part) step() int {
	if p.many {
		return 0
	}
	return 1
}
