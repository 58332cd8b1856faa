package pattern

import (
	"regexp"
	"strings"
)

var (
	// repetition matches the repetitions of a regular expression that are also valid in a pattern: .* and
	// [a-z]{2}. It ignores .* after a digit or a wildcard, as in 2.*, where the author means a literal dot.
	repetition = regexp.MustCompile(`(^|[A-Za-z._/{,-])\.\*|\]\{[0-9]+(,[0-9]*)?\}`)
	// prerelease matches the end of a pattern such as 2.0.0-rc.*, where the author means a literal dot, too.
	prerelease = regexp.MustCompile(`[0-9*][-_](alpha|beta|rc|pre|preview|build)\.\*`)
)

// LooksLikeRegexp reports whether a pattern was probably meant as a regular expression.
func LooksLikeRegexp(pattern string) bool {
	hasOperator := strings.ContainsAny(pattern, "$|(") || strings.HasPrefix(pattern, "^")
	hasPlus := strings.Contains(pattern, ".+") || strings.Contains(pattern, "]+")
	if hasOperator || hasPlus || strings.Contains(pattern, `\d`) {
		return true
	}
	return repetition.MatchString(prerelease.ReplaceAllString(pattern, "*"))
}

// NoRegexp is the advice on what to write instead of a regular expression.
const NoRegexp = "write * for any text, [0-9] for one digit, and [.] if you mean a dot"

// RegexpHint returns a hint to append to a message about a pattern that looks like a regular expression. It
// returns "" for other patterns.
func RegexpHint(pattern string) string {
	if !LooksLikeRegexp(pattern) {
		return ""
	}
	return " (it looks like a regular expression, but is read as a pattern; " + NoRegexp + ")"
}
