package tagfilter

import (
	"strings"

	"github.com/fanout-io/fanout/internal/names/pattern"
)

// FromPattern returns the entries that match the same tags as a doublestar pattern of another program; false: there
// are none. Signatures need not be included, but they can't be excluded.
func FromPattern(text string, isExclusion bool) (entries []string, ok bool) {
	if checkPattern(text) == nil {
		return []string{text}, true
	}
	if pattern.Syntax(text) != nil {
		return nil, false
	}
	for _, alternative := range pattern.Alternatives(text) {
		if wildcardVersion.MatchString(alternative) {
			alternative = strings.NewReplacer("x", "[x]", "X", "[X]").Replace(alternative)
		}
		switch {
		case checkPattern(alternative) == nil:
			entries = append(entries, alternative)
		case isExclusion || !followerTag.MatchString(alternative):
			return nil, false
		}
	}
	return entries, entries != nil
}
