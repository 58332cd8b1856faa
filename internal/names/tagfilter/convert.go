package tagfilter

import (
	"strings"

	"github.com/fanout-io/fanout/internal/names/pattern"
)

// FromPattern converts a doublestar pattern for tags into entries of an include list or, if isExclusion is
// true, of an exclude list. ok is false if no valid entries can express the pattern.
//
// A pattern that is a valid entry stays as it is. Any other pattern is split at its braces, and each
// alternative is converted by itself. For example, {2.x,v*} gives 2.[x] and v*.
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
		case signatureOrPinTag.MatchString(alternative):
			// A site gets the tags of signatures and of pins (images published by digest) whatever the filter
			// says. So including them needs no entry, and excluding them is impossible.
			if isExclusion {
				return nil, false
			}
		default:
			return nil, false
		}
	}
	return entries, len(entries) > 0
}
