package tagfilter

import (
	"strings"

	"github.com/fanout-io/fanout/internal/names/pattern"
)

// FromPattern returns the entries that match the same tags as a doublestar pattern of another program; false: there
// are none. Signatures need not be included, but they can't be excluded.
func FromPattern(text string, excludes bool) (entries []string, ok bool) {
	if checkPattern(text) == nil {
		return []string{text}, true
	}
	if pattern.Syntax(text) != nil {
		return nil, false
	}
	for _, one := range pattern.Alternatives(text) {
		if wildVersion.MatchString(one) {
			one = strings.NewReplacer("x", "[x]", "X", "[X]").Replace(one)
		}
		switch {
		case checkPattern(one) == nil:
			entries = append(entries, one)
		case excludes || !cosign.MatchString(one):
			return nil, false
		}
	}
	return entries, entries != nil
}
