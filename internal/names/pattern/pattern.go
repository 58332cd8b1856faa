// Package pattern checks the patterns with which people select repositories and groups. It finds patterns that
// no name can match, guesses what their author meant, and compares patterns with each other. Its functions
// have no side effects.
//
// A name consists of parts, which are separated by slashes. Patterns have the syntax of the library doublestar:
//
//   - "*" matches any text without a slash.
//   - "**" matches any number of parts.
//   - "?" matches one character.
//   - "[a-c]" matches one of the listed characters.
//   - "{a,b}" matches one of the listed alternatives.
package pattern

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"github.com/bmatcuk/doublestar/v4"
)

// Everything matches all names.
const Everything = "**"

// The limits for one pattern.
const (
	maxBytes        = 512
	maxAlternatives = 256
)

// Kind is the kind of names that a pattern selects: the names of repositories, or the paths of groups.
type Kind struct {
	isGroup bool
	// headquarters is the path with which all groups begin. It is empty for repositories, and if it is unknown.
	headquarters string
}

// Repositories is the Kind for the names of repositories, as the OCI distribution specification defines them.
var Repositories = Kind{}

// Groups returns the Kind for the paths of groups. headquarters is the path of the top group, or "" if that is
// unknown.
func Groups(headquarters string) Kind { return Kind{isGroup: true, headquarters: headquarters} }

// CheckSyntax returns an error if a pattern is malformed or too large. It limits the alternatives in braces, since
// the time for a match grows exponentially with the number of braces. The catalog's state machine uses these
// rules, so they must never change.
func CheckSyntax(pattern string) error {
	switch {
	case pattern == "":
		return errors.New("an empty pattern: write ** for everything")
	case len(pattern) > maxBytes:
		return fmt.Errorf("pattern %s has %d bytes, at most %d", quote(pattern), len(pattern), maxBytes)
	case !doublestar.ValidatePattern(pattern):
		return fmt.Errorf("pattern %s is malformed", quote(pattern))
	}
	return checkBraces(pattern)
}

// checkBraces returns an error if a pattern has nested braces, or expands to more than maxAlternatives patterns.
func checkBraces(pattern string) error {
	inBraces := false
	choices := 1      // the alternatives in the current braces
	combinations := 1 // the product of the alternatives in all closed braces
	for i := 0; i < len(pattern); i++ {
		switch pattern[i] {
		case '\\':
			i++ // skip the escaped character
		case '{':
			if inBraces {
				return fmt.Errorf("pattern %s: braces within braces: write the patterns one by one", quote(pattern))
			}
			inBraces = true
			choices = 1
		case ',':
			choices++
		case '}':
			if inBraces {
				inBraces = false
				combinations *= choices
			}
			if combinations > maxAlternatives {
				return fmt.Errorf("pattern %s has more than %d alternatives: write several patterns",
					quote(pattern), maxAlternatives)
			}
		}
	}
	return nil
}

// Check returns an error if a pattern is malformed, or if no name can match the pattern or one of its
// alternatives. The error points out the wrong character and the fix.
func (k Kind) Check(pattern string) error {
	if k.isPlain(pattern) {
		return nil
	}
	if err := CheckSyntax(pattern); err != nil {
		return fmt.Errorf("%w; in a pattern, * matches one part of a path and ** any number", err)
	}

	noun := "repository"
	if k.isGroup {
		noun = "group"
	}
	for _, alternative := range Alternatives(pattern) {
		reason := k.whyInvalid(alternative)
		if reason == "" {
			continue
		}
		if alternative == pattern { // the pattern has no braces
			return fmt.Errorf("no %s can match %s: it %s%s", noun, quote(pattern), reason, RegexpHint(pattern))
		}
		return fmt.Errorf("no %s can match %s in %s: it %s%s",
			noun, quote(alternative), quote(pattern), reason, RegexpHint(alternative))
	}
	return nil
}

// isPlain reports whether a pattern is a valid name in which stars replace some of the letters, such as
// app/web-*. For groups, it must also begin with the name of headquarters, if that is known, or with **.
// Almost all patterns are plain, so this is a fast path for Check.
func (k Kind) isPlain(pattern string) bool {
	// Run the automaton that accepts valid names, and treat a star as a letter. A valid name ends in the state
	// inWord, that is, with a letter or a digit.
	state := atStart
	for i := 0; i < len(pattern) && state != invalid; i++ {
		if c := pattern[i]; c == '*' {
			state = inWord
		} else {
			state = k.nextState(state, c)
		}
	}
	if state != inWord || len(pattern) > maxBytes {
		return false
	}

	first, _, _ := strings.Cut(pattern, "/")
	return k.headquarters == "" || first == k.headquarters || first == Everything
}

// whyInvalid explains why no name matches a pattern without alternatives, and how to fix it. The text
// continues a sentence that begins with "it". It returns "" if some name matches.
func (k Kind) whyInvalid(pattern string) string {
	if k.isPlain(pattern) {
		return ""
	}
	if reason := describeForeignChar(pattern); reason != "" {
		return reason
	}

	elements := parseElements(pattern)
	if !k.canMatch(elements) {
		return describeMisplacedChar(pattern)
	}

	if k.headquarters == "" {
		return ""
	}
	allGroups := parseElements(k.headquarters + "/**")
	if !elementsOverlap(elements, allGroups) {
		return fmt.Sprintf("does not begin with %s, as all groups do; write the whole path, such as %[1]s/%s",
			k.headquarters, pattern)
	}
	return ""
}

// describeForeignChar describes the first character of a pattern that is neither a wildcard nor allowed in
// names. It returns "" if there is none.
func describeForeignChar(pattern string) string {
	inClass := false // whether c is between [ and ]
	for i, c := range pattern {
		switch {
		case c == '[' && !inClass:
			inClass = true
		case c == ']' && inClass:
			inClass = false
		case c == '\\' && beginsWithSeparator(pattern[i+1:]):
			// A separator may be escaped.
		case !isAllowedChar(c, inClass):
			return describeChar(c)
		}
	}
	return ""
}

func beginsWithSeparator(s string) bool { return strings.IndexAny(s, "._-/") == 0 }

// isAllowedChar reports whether a pattern can have c, inside or outside brackets, and still match a name.
func isAllowedChar(c rune, inClass bool) bool {
	if strings.ContainsRune(nameChars, c) {
		return true
	}
	if inClass {
		// Names have no capital letters, but they can match [!A-Z], [^A-Z] or [A-Za-z].
		return c == '!' || c == '^' || ('A' <= c && c <= 'Z')
	}
	return c == '*' || c == '?'
}

// describeChar describes a character that is not allowed in names, and how to fix it.
func describeChar(c rune) string {
	name := fmt.Sprintf("'%c' (%U)", c, c)
	switch {
	case c == ' ':
		return "has a space (U+0020); remove it, and write each pattern as an entry of its own"
	case unicode.IsSpace(c) || !unicode.IsGraphic(c):
		return fmt.Sprintf("has the invisible character %U; remove it", c)
	case 'A' <= c && c <= 'Z':
		return fmt.Sprintf("has the capital letter '%c'; write names in lower case", c)
	case strings.ContainsRune(listSeparators, normalizeRune(c)):
		return "has " + name + "; write each pattern as an entry of its own, such as [a/**, b/**]"
	case unicode.Is(unicode.Quotation_Mark, c):
		return "has the quotation mark " + name + "; remove it, or put straight ones around the whole pattern"
	case c == ':' || c == '@':
		return "has " + name + "; write only the name, without a host, tag or digest"
	case c == '!':
		return "has " + name + "; remove it, since a pattern can't be negated"
	}
	return "has " + name + "; names have only a-z, 0-9, '.', '_', '-' and '/'"
}

// describeMisplacedChar explains why no name matches a pattern although all its characters are allowed.
func describeMisplacedChar(pattern string) string {
	switch {
	case pattern == "": // an empty alternative, as in {a,}
		return "is empty; remove the comma"
	case pattern[0] == '/':
		return "begins with '/'; remove that"
	case strings.HasSuffix(pattern, "/"):
		return "ends with '/'; remove that, or write /** for all that is below"
	case strings.Contains(pattern, "//"):
		return "has '/' twice in a row; remove one"
	}

	for part := range strings.SplitSeq(pattern, "/") {
		for i, c := range part {
			if !strings.ContainsRune(wordSeparators, c) {
				continue
			}
			if i == 0 || i == len(part)-1 {
				return fmt.Sprintf("has '%c' at the start or end of a part; write a letter, a digit or * there", c)
			}
			if isInvalidSeparatorPair(c, rune(part[i+1])) {
				return fmt.Sprintf("has '%c' after '%c'; write one of them", part[i+1], c)
			}
		}
	}
	return "has '_' or brackets where no name has such a character; write a-z or 0-9 there"
}

// wordSeparators are the characters that may separate the words within one part of a name.
const wordSeparators = "._-"

// isInvalidSeparatorPair reports whether next is a separator that must not follow the separator c. Only "__"
// and "--" can be valid.
func isInvalidSeparatorPair(c, next rune) bool {
	if !strings.ContainsRune(wordSeparators, next) {
		return false
	}
	return c == '.' || c != next
}

// Alternatives expands the braces in a pattern, and returns the resulting patterns in order. For example, it
// returns a/x and b/x for {a,b}/x.
func Alternatives(pattern string) []string {
	prefixes := []string{""} // the expansions of the pattern up to the last brace
	choices := []string(nil) // the finished alternatives in the current braces
	inBraces := false
	text := "" // the text since the last brace, or since the last comma in braces

	for pattern != "" {
		token := firstToken(pattern)
		pattern = pattern[len(token):]
		switch {
		case token == "{" && !inBraces:
			prefixes = combine(prefixes, text)
			text = ""
			inBraces = true
		case token == "," && inBraces:
			choices = append(choices, text)
			text = ""
		case token == "}" && inBraces:
			prefixes = combine(prefixes, append(choices, text)...)
			choices = nil
			text = ""
			inBraces = false
		default:
			text += token
		}
	}
	return combine(prefixes, text)
}

// combine returns the concatenation of each start with each end, but at most maxAlternatives results.
func combine(starts []string, ends ...string) (out []string) {
	for _, start := range starts {
		for _, end := range ends {
			out = append(out, start+end)
		}
	}

	// CheckSyntax does not always enforce the limit: it takes the first brace in {a,[}],b} for the closing one,
	// and so counts too few alternatives.
	return slices.Clip(out[:min(len(out), maxAlternatives)])
}

// quote quotes a pattern, and shortens a long one.
func quote(s string) string {
	const maxLen = 80
	if len(s) > maxLen {
		return strconv.Quote(s[:maxLen]) + "…"
	}
	return strconv.Quote(s)
}
