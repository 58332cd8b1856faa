package tagfilter

import (
	"strings"

	"github.com/fanout-io/fanout/internal/names/pattern"
)

// FromPattern converts a doublestar pattern for tags into entries of an include list or, if isExclusion is
// true, of an exclude list. ok is false if no valid entries can express the pattern.
//
// A site always gets signatures and pins together with their images, whatever the filter says. So an
// alternative in braces for such tags is dropped from an inclusion, and makes an exclusion impossible to
// convert.
func FromPattern(text string, isExclusion bool) (entries []string, ok bool) {
	if checkPattern(text) == nil {
		return []string{text}, true
	}
	if pattern.CheckSyntax(text) != nil {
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
