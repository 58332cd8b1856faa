package tagfilter

import (
	"strings"

	"github.com/fanout-io/fanout/internal/names/pattern"
)

// FromPattern converts a doublestar pattern of another program, such as Harbor, to entries that match the same
// tags. isExclusion is true if the entries are for an exclude list. ok is false if no entries can express the
// pattern.
//
// Signatures and pins always follow their images. So an alternative that includes them is dropped as needless,
// and an alternative that excludes them can't be converted.
func FromPattern(text string, isExclusion bool) (entries []string, ok bool) {
	if checkPattern(text) == nil {
		return []string{text}, true
	}
	if pattern.Syntax(text) != nil {
		return nil, false
	}

	for _, alternative := range pattern.Alternatives(text) {
		if wildcardVersion.MatchString(alternative) {
			// Check refuses 2.x because it looks like a range. 2.[x] matches the same tag, and is accepted.
			alternative = strings.NewReplacer("x", "[x]", "X", "[X]").Replace(alternative)
		}
		switch {
		case checkPattern(alternative) == nil:
			entries = append(entries, alternative)
		case isExclusion || !signatureOrPinTag.MatchString(alternative):
			return nil, false
		}
	}
	return entries, entries != nil
}
