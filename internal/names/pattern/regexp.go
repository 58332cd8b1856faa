package pattern

import (
	"regexp"
	"strings"
)

var (
	// repeated matches what repeats something in a regular expression, and is also valid in a pattern. After a number
	// or a wildcard, as in 2.*, the dot is meant.
	repeated = regexp.MustCompile(`(^|[A-Za-z._/{,-])\.\*|\]\{[0-9]+(,[0-9]*)?\}`)
	// prerelease matches the end of a pattern such as 2.0.0-rc.*, in which the dot is meant, too.
	prerelease = regexp.MustCompile(`[0-9*][-_](alpha|beta|rc|pre|preview|build)\.\*`)
)

// LooksLikeRegexp reports whether a pattern was probably meant as a regular expression.
func LooksLikeRegexp(pattern string) bool {
	return strings.ContainsAny(pattern, "$|(") || strings.HasPrefix(pattern, "^") || strings.Contains(pattern, `\d`) ||
		strings.Contains(pattern, ".+") || strings.Contains(pattern, "]+") ||
		repeated.MatchString(prerelease.ReplaceAllString(pattern, "*"))
}

// NoRegexp says what to write instead of a regular expression.
const NoRegexp = "write * for any text, [0-9] for one digit, and [.] if you mean a dot"

// RegexpHint returns a clause for the end of a message about a pattern, or "" if it looks like no regular expression.
func RegexpHint(pattern string) string {
	if !LooksLikeRegexp(pattern) {
		return ""
	}
	return " (it looks like a regular expression, but is read as a pattern; " + NoRegexp + ")"
}
