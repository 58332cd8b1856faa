package pattern

import (
	"regexp"
	"slices"
	"strings"
	"unicode"
)

// commas are what people put between the entries of a list.
const commas = ",;|、"

var (
	looseSlash = regexp.MustCompile(` */ *`)
	// host matches the address of a registry before a name.
	host = regexp.MustCompile(`^([a-z]+://[^/]*|[^/]*:[0-9]+)/`)
	// unknown matches text that may stand for any letters, with the stars next to it.
	unknown = regexp.MustCompile(`\**(?:[^a-z0-9._*?-]\**)+`)
)

// Meant returns valid patterns for what the author of a pattern probably meant: prod/** and pay/** for
// "Prod/**，pay/**". Text that it can't read becomes a wildcard, so the result may select too much. Use it only to
// refuse something, and never to allow it. A valid pattern means itself.
func (k Kind) Meant(pattern string) []string {
	if k.Check(pattern) == nil {
		return []string{pattern}
	}
	if Syntax(pattern) != nil {
		return []string{Everything}
	}
	text := looseSlash.ReplaceAllString(strings.Map(narrow, strings.ToLower(pattern)), "/")
	if k.Check(text) == nil {
		return []string{text}
	}
	var out []string
	for _, one := range Alternatives(text) {
		for word := range strings.FieldsFuncSeq(one, separates) {
			if !strings.ContainsFunc(word, selects) {
				continue
			}
			word = k.repair(word)
			if !slices.Contains(out, word) {
				out = append(out, word)
			}
		}
	}
	if len(out) == 0 {
		return []string{Everything}
	}
	return out
}

// repair returns a valid pattern for one word.
func (k Kind) repair(word string) string {
	if k.Check(word) == nil {
		return word
	}
	word = strings.ReplaceAll(strings.Trim(word, "!^$()[]"), `\`, "/")
	word = host.ReplaceAllString(word, "")
	if end := strings.IndexAny(word, ":@"); end >= 0 { // a tag or a digest
		word = word[:end]
	}
	if strings.HasSuffix(word, "/") {
		word += Everything
	}
	anywhere := Kind{group: k.group}
	var parts []string
	for part := range strings.SplitSeq(word, "/") {
		switch {
		case part == "" || part == ".":
			continue
		case part == ".*" || part == "...":
			part = Everything
		case anywhere.Check(part) != nil:
			part = unknown.ReplaceAllString(strings.Trim(part, "._-"), "*")
			if anywhere.Check(part) != nil {
				part = "*"
			}
		}
		parts = append(parts, part)
	}
	word = strings.Join(parts, "/")
	for _, guess := range []string{word, "**/" + word} { // the path of a group may lack its start
		if k.Check(guess) == nil {
			return guess
		}
	}
	return Everything
}

// narrow maps a full-width character to its ASCII form and any space to ' '. It drops invisible characters.
func narrow(c rune) rune {
	switch {
	case '！' <= c && c <= '～':
		return c - '！' + '!'
	case unicode.IsSpace(c):
		return ' '
	case !unicode.IsGraphic(c):
		return -1
	}
	return c
}

func separates(c rune) bool {
	return c == ' ' || c == '`' || strings.ContainsRune(commas, c) || unicode.Is(unicode.Quotation_Mark, c)
}

func selects(c rune) bool { return c == '*' || c == '?' || unicode.IsLetter(c) || unicode.IsDigit(c) }
