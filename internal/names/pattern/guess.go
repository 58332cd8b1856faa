package pattern

import (
	"regexp"
	"slices"
	"strings"
	"unicode"
)

// listSeparators are the characters that people put between the entries of a list.
const listSeparators = ",;|、"

var (
	// looseSlash matches a slash with any spaces around it.
	looseSlash = regexp.MustCompile(` */ *`)
	// hostPrefix matches the address of a registry before a name.
	hostPrefix = regexp.MustCompile(`^([a-z]+://[^/]*|[^/]*:[0-9]+)/`)
	// unknownText matches characters that are not allowed in a name, together with the stars next to them.
	// Such text may stand for any letters.
	unknownText = regexp.MustCompile(`\**(?:[^a-z0-9._*?-]\**)+`)
)

// GuessIntended returns valid patterns for what the author of an invalid pattern probably meant. For example,
// it returns prod/** and pay/** for "Prod/**，pay/**". A valid pattern is returned unchanged.
//
// Text that can't be interpreted becomes a wildcard, so the result may match too much. Use it only to refuse
// something, and never to allow something.
func (k Kind) GuessIntended(pattern string) []string {
	if k.Check(pattern) == nil {
		return []string{pattern}
	}
	if CheckSyntax(pattern) != nil {
		return []string{Everything}
	}

	// Often only the case, the width of characters, or spaces around slashes are wrong.
	normalized := strings.Map(normalizeRune, strings.ToLower(pattern))
	text := looseSlash.ReplaceAllString(normalized, "/")
	if k.Check(text) == nil {
		return []string{text}
	}

	if guesses := k.repairList(text); len(guesses) > 0 {
		return guesses
	}
	return []string{Everything}
}

// repairList reads text as a list of words, and turns each word into a valid pattern. It leaves out duplicates.
func (k Kind) repairList(text string) (guesses []string) {
	for _, alternative := range Alternatives(text) {
		for word := range strings.FieldsFuncSeq(alternative, isSeparator) {
			if !strings.ContainsFunc(word, isSignificant) {
				continue
			}
			if guess := k.repairWord(word); !slices.Contains(guesses, guess) {
				guesses = append(guesses, guess)
			}
		}
	}
	return guesses
}

// repairWord turns one word into a valid pattern. If nothing else works, it returns Everything.
func (k Kind) repairWord(word string) string {
	if k.Check(word) == nil {
		return word
	}

	name := extractName(word)
	if strings.HasSuffix(name, "/") { // prod/ probably means prod/**
		name += Everything
	}

	var parts []string
	for part := range strings.SplitSeq(name, "/") {
		if part != "" && part != "." {
			parts = append(parts, k.repairPart(part))
		}
	}

	guess := strings.Join(parts, "/")
	if k.Check(guess) == nil {
		return guess
	}
	// The path of a group may lack its start, as gd/sz does for hq/gd/sz.
	if anywhere := "**/" + guess; k.Check(anywhere) == nil {
		return anywhere
	}
	return Everything
}

// extractName removes from a word what does not belong to a name: the syntax of regular expressions around it,
// a host, a tag or a digest. It also turns backslashes into slashes.
func extractName(word string) string {
	name := strings.Trim(word, "!^$()[]")
	name = strings.ReplaceAll(name, `\`, "/")
	name = hostPrefix.ReplaceAllString(name, "")
	if end := strings.IndexAny(name, ":@"); end >= 0 {
		return name[:end]
	}
	return name
}

// repairPart turns one part of a path into a valid pattern. If nothing else works, it returns "*".
func (k Kind) repairPart(part string) string {
	if part == ".*" || part == "..." { // the wildcards of regular expressions and of Go's package paths
		return Everything
	}

	// k may require that a path begins with the name of headquarters. That must not apply to a single part.
	partKind := Kind{isGroup: k.isGroup}
	if partKind.Check(part) == nil {
		return part
	}

	withWildcards := unknownText.ReplaceAllString(strings.Trim(part, "._-"), "*")
	if partKind.Check(withWildcards) == nil {
		return withWildcards
	}
	return "*"
}

// normalizeRune is a mapping for strings.Map. It turns a full-width character into its ASCII form, and any
// white space into ' '. It drops invisible characters.
func normalizeRune(c rune) rune {
	switch {
	case '！' <= c && c <= '～': // the full-width forms of '!' to '~', in the same order
		return c - '！' + '!'
	case unicode.IsSpace(c):
		return ' '
	case !unicode.IsGraphic(c):
		return -1
	}
	return c
}

// isSeparator reports whether c may separate the patterns of a list that was written as one text.
func isSeparator(c rune) bool {
	return c == ' ' || c == '`' || strings.ContainsRune(listSeparators, c) || unicode.Is(unicode.Quotation_Mark, c)
}

// isSignificant reports whether c is a wildcard, a letter or a digit. A word without any of these is no
// pattern.
func isSignificant(c rune) bool {
	return c == '*' || c == '?' || unicode.IsLetter(c) || unicode.IsDigit(c)
}
