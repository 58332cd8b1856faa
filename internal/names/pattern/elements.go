package pattern

import (
	"regexp"
	"strings"

	"github.com/bmatcuk/doublestar/v4"
)

const (
	// partChars are the characters that can occur between the slashes of a repository's name.
	partChars = "abcdefghijklmnopqrstuvwxyz0123456789._-"
	// nameChars are all characters that can occur in a repository's name.
	nameChars = partChars + "/"
)

// element is one step of a parsed pattern. A slice of elements is a nondeterministic finite automaton, whose
// states are the positions (indexes) in the slice. A name matches if it can lead from position 0 to the end.
//
// For example, a/** has three elements: "a", "/", and one that repeats any character. The element "/" has a
// skip of 2, because the pattern also matches the name "a".
type element struct {
	// chars lists the characters that the element matches.
	chars string
	// repeats is true if the element matches any number of these characters, including none, instead of one.
	repeats bool
	// If skip is positive, that many elements can be left out together, beginning with this element.
	skip int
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
		return token // a plain character matches only itself
	}
	return strings.Map(func(c rune) rune {
		if doublestar.MatchUnvalidated(token, string(c)) {
			return c
		}
		return -1 // strings.Map drops the character
	}, nameChars)
}

// parseElements parses a pattern without alternatives in braces. It gives the wildcards the same meaning as
// doublestar does.
func parseElements(pattern string) (elements []element) {
	atPartStart := true // whether the rest of the pattern follows a slash, or is the whole pattern

	for pattern != "" {
		switch {
		case atPartStart && pattern == Everything: // the pattern ends with **
			if len(elements) > 0 {
				// a/** also matches a, so the slash and ** can be left out together.
				elements[len(elements)-1].skip = 2
			}
			return append(elements, element{chars: nameChars, repeats: true})
		case atPartStart && strings.HasPrefix(pattern, "**/"):
			// **/ matches any text that ends with a slash, or nothing. The skip needs an element of its own,
			// which matches no character. On the second element, it could also be taken after some characters,
			// and **/b would then match "ab".
			elements = append(elements,
				element{repeats: true, skip: 3},
				element{chars: nameChars, repeats: true},
				element{chars: "/"},
			)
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
func Overlap(a, b string) bool { return elementsOverlap(parseElements(a), parseElements(b)) }

// elementsOverlap reports whether some text matches both parsed patterns. It uses dynamic programming, from the ends
// of the patterns to their starts.
func elementsOverlap(a, b []element) bool {
	// common[i][j] is true if some text matches both a[i:] and b[j:].
	common := make([][]bool, len(a)+1)
	for i := len(a); i >= 0; i-- {
		common[i] = make([]bool, len(b)+1)
		for j := len(b); j >= 0; j-- {
			common[i][j] = suffixesOverlap(a, b, i, j, common)
		}
	}
	return common[0][0]
}

// suffixesOverlap reports whether some text matches both a[i:] and b[j:]. common must hold the answers for all
// later positions.
func suffixesOverlap(a, b []element, i, j int, common [][]bool) bool {
	aHasEnded := i == len(a)
	bHasEnded := j == len(b)
	if aHasEnded && bHasEnded {
		return true // the empty text matches both
	}

	// One of the patterns may move on without matching a character: it leaves a repeating element, or skips.
	if !aHasEnded {
		if a[i].repeats && common[i+1][j] {
			return true
		}
		if a[i].skip > 0 && common[i+a[i].skip][j] {
			return true
		}
	}
	if !bHasEnded {
		if b[j].repeats && common[i][j+1] {
			return true
		}
		if b[j].skip > 0 && common[i][j+b[j].skip] {
			return true
		}
	}

	// Otherwise both patterns must match the same character, and overlap after it.
	if aHasEnded || bHasEnded || !strings.ContainsAny(a[i].chars, b[j].chars) {
		return false
	}
	if a[i].repeats && b[j].repeats {
		return false // neither pattern would move on, so the character gains nothing
	}
	return common[i+a[i].step()][j+b[j].step()]
}

// step returns how far the position moves when the element matches a character.
func (e element) step() int {
	if e.repeats {
		return 0
	}
	return 1
}
