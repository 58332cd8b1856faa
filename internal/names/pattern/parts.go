package pattern

import (
	"regexp"
	"strings"

	"github.com/bmatcuk/doublestar/v4"
)

// partChars are the characters in the components of a repository's name, and nameChars also has what is between them.
const partChars, nameChars = "abcdefghijklmnopqrstuvwxyz0123456789._-", partChars + "/"

// element is one step of a parsed pattern. A slice of elements is a nondeterministic finite automaton, whose
// states are the positions in the slice. A name matches if it can lead from position 0 to the end.
type element struct {
	chars   string // the element stands for one of these
	repeats bool   // or for any number of them
	skip    int    // how many elements, from this one on, can be left out together
}

// leadingToken matches the token at the start of a pattern: a class in brackets, an escaped character, or a
// single character.
var leadingToken = regexp.MustCompile(`^(?s:\[(?:\\.|[^\]\\])+\]|\\.|.)`)

// firstToken returns the first token of a pattern, which must not be empty. See leadingToken.
func firstToken(pattern string) string {
	if pattern[0] != '[' && pattern[0] != '\\' {
		return pattern[:1]
	}
	return leadingToken.FindString(pattern)
}

// charsOf returns the characters of nameChars that a token matches.
func charsOf(token string) string {
	if len(token) == 1 && strings.Contains(nameChars, token) {
		return token
	}
	return strings.Map(func(c rune) rune {
		if doublestar.MatchUnvalidated(token, string(c)) {
			return c
		}
		return -1
	}, nameChars)
}

// parseElements parses a pattern without alternatives in braces. It gives the wildcards the same meaning as
// doublestar does.
func parseElements(pattern string) (elements []element) {
	atPartStart := true // a component of the name
	for pattern != "" {
		switch {
		case atPartStart && pattern == Everything:
			if len(elements) > 0 {
				elements[len(elements)-1].skip = 2 // a/** also selects a
			}
			return append(elements, element{chars: nameChars, repeats: true})
		case atPartStart && strings.HasPrefix(pattern, "**/"):
			elements = append(elements, element{repeats: true, skip: 3}, element{chars: nameChars, repeats: true}, element{chars: "/"})
			pattern = pattern[len("**/"):]
		case pattern[0] == '*':
			elements = append(elements, element{chars: partChars, repeats: true})
			pattern = strings.TrimLeft(pattern, "*")
			atPartStart = false
		default:
			token := firstToken(pattern)
			elements = append(elements, element{chars: charsOf(token)})
			pattern = pattern[len(token):]
			atPartStart = token == "/"
		}
	}
	return elements
}

// Overlap reports whether some text matches both patterns. They must have no alternatives in braces.
func Overlap(a, b string) bool { return overlap(parseElements(a), parseElements(b)) }

// overlap reports whether some text matches both parsed patterns. It uses dynamic programming, from the ends
// of the patterns to their starts.
func overlap(a, b []element) bool {
	common := make([][]bool, len(a)+1) // whether a text matches the rests of both patterns, which begin at these elements
	for i := len(a); i >= 0; i-- {
		common[i] = make([]bool, len(b)+1)
		for j := len(b); j >= 0; j-- {
			common[i][j] = i == len(a) && j == len(b) ||
				i < len(a) && (a[i].repeats && common[i+1][j] || a[i].skip > 0 && common[i+a[i].skip][j]) ||
				j < len(b) && (b[j].repeats && common[i][j+1] || b[j].skip > 0 && common[i][j+b[j].skip]) ||
				i < len(a) && j < len(b) && strings.ContainsAny(a[i].chars, b[j].chars) && common[i+a[i].step()][j+b[j].step()]
		}
	}
	return common[0][0]
}

// step returns how many elements are done after one character.
func (p element) step() int {
	if p.repeats {
		return 0
	}
	return 1
}
