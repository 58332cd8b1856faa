package tagfilter

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/Masterminds/semver/v3"

	"github.com/fanout-io/fanout/internal/names/pattern"
)

// maxEntryBytes is the maximum length of an entry of an include or exclude list.
const maxEntryBytes = 512

var (
	// characterClass matches a class of characters in a pattern, such as [0-9].
	characterClass = regexp.MustCompile(`\[[!^]?[\w.-]+\]`)
	// invalidCharacter matches a character that is neither a wildcard nor allowed in tags.
	invalidCharacter = regexp.MustCompile(`[^\w.*?-]`)
	// wildcardVersion matches a text such as 2.x. Other programs read it as a range, but here it is a plain tag.
	wildcardVersion = regexp.MustCompile(`^(v?[0-9]+(?:\.[0-9]+)?)\.[xX](?:\.[xX])?$`)
	// signatureOrPinTag matches a pattern for the tags of cosign's signatures, or of pins, which are images that
	// were published by digest. A site gets such a tag together with its image, so a filter does not apply to it.
	signatureOrPinTag = regexp.MustCompile(`^(sha256-|fanout-pin\.)|^\*+\.(sig|att|sbom)$`)

	// versionNumber matches a version of up to three numbers within a range.
	versionNumber = regexp.MustCompile(`[0-9]+(\.[0-9]+){0,2}`)
	// longVersionNumber matches a version of four numbers, which a range can't contain.
	longVersionNumber = regexp.MustCompile(`[0-9]+(\.[0-9]+){3}`)
	// versionSuffix matches the place where the suffix of a version begins, as in 2.0-alpine.
	versionSuffix = regexp.MustCompile(`[0-9][-+_]`)
)

// Check validates one entry of an include or exclude list. An entry is a pattern such as v2.*, a range of
// versions such as ">=2 <3", or a range followed by a pattern.
//
// It returns an error if the entry is malformed or can't do what its author meant, for example because no tag
// can match it. The error includes the fix.
func Check(text string) error {
	switch {
	case text == "":
		return errors.New("has an empty entry; write a pattern such as v*, or a range in quotes such as \">=2.0 <3\"")
	case len(text) > maxEntryBytes:
		return fmt.Errorf("%.40q has %d bytes; write at most %d", text, len(text), maxEntryBytes)
	case IsRange(text):
		return checkRange(text)
	}

	if err := checkPattern(text); err != nil {
		return fmt.Errorf("%w%s", err, pattern.RegexpHint(text))
	}
	return nil
}

// checkRange is like Check for an entry that is a range, which a pattern may follow.
func checkRange(text string) error {
	parsed, err := parse(text)
	if err != nil {
		if longVersionNumber.MatchString(text) {
			return fmt.Errorf("%q is not a range of versions; write at most three numbers in each bound", text)
		}
		return fmt.Errorf("%q is not a range of versions; write one such as \">=2.0 <3\", or a pattern such as v2.*. "+
			"Regular expressions are not supported", text)
	}

	if versionSuffix.MatchString(parsed.bounds) {
		return fmt.Errorf("%q has a version with a suffix, but a range compares only numbers; write the suffix as a "+
			"pattern after the range, as in \">=2.0 <3 *-alpine\"", text)
	}
	if parsed.pattern != "" {
		if err := checkPattern(parsed.pattern); err != nil {
			return err
		}
	}
	return checkBounds(parsed.bounds)
}

// checkBounds returns an error unless each alternative of a range contains at least one version.
func checkBounds(bounds string) error {
	for part := range strings.SplitSeq(bounds, "||") {
		constraint, parseErr := semver.NewConstraint(part)
		if parseErr != nil || !slices.ContainsFunc(boundaryVersions(part), constraint.Check) {
			return fmt.Errorf("no version is in %q, since all of its bounds must hold; correct them, or write "+
				"alternatives as entries of their own", strings.TrimSpace(part))
		}
	}
	return nil
}

// checkPattern is like Check for an entry that is a pattern, or for the pattern at the end of a range.
func checkPattern(text string) error {
	if err := pattern.CheckSyntax(text); err != nil {
		return fmt.Errorf("%w; in a pattern, * matches any text", err)
	}

	for _, alternative := range pattern.Alternatives(text) {
		// A class matches one character, like "?". Replace it, so that its brackets do not count as invalid.
		withoutClasses := characterClass.ReplaceAllString(alternative, "?")
		invalid := invalidCharacter.FindString(withoutClasses)
		switch {
		case strings.HasPrefix(alternative, "!"):
			return fmt.Errorf("%q has '!', but a pattern can't be negated; list it in exclude", text)
		case invalid == ":" || invalid == "/":
			return fmt.Errorf("no tag can match %q: it has %q; write only the tag, and name repositories in "+
				"subscribe.tags.rules", text, invalid)
		case invalid != "":
			return fmt.Errorf("no tag can match %q: it has %q; write one pattern in each entry, with * for any text, "+
				"or begin a range with an operator, as in \">=2.0 <3\"", text, invalid)
		case withoutClasses == "" || withoutClasses[0] == '.' || withoutClasses[0] == '-':
			return fmt.Errorf("no tag can match %q: a tag begins with a letter, a digit or '_'; write * for any text", text)
		case wildcardVersion.MatchString(alternative):
			// For 2.x, suggest 2.* and 2.[x].
			numbers := wildcardVersion.FindStringSubmatch(alternative)[1]
			last := len(alternative) - 1
			return fmt.Errorf("%q matches only the tag of that name; write %s.* for its versions, or %s[%s] for that tag",
				alternative, numbers, alternative[:last], alternative[last:])
		case signatureOrPinTag.MatchString(alternative):
			return fmt.Errorf("%q has no effect, since signatures and pins follow their images; remove it", alternative)
		}
	}
	return nil
}

// CheckTogether returns an error if the ranges in a list together match every version, although no single
// range does. That happens when the two bounds of one range are written as two entries, such as ">=2" and
// "<3".
func CheckTogether(list []string) error {
	var ranges []*semver.Constraints
	var texts []string
	for _, text := range list {
		// Only ranges without a pattern count. Check reports the entries that can't be parsed.
		if e, _ := parse(text); e.versions != nil && e.pattern == "" {
			ranges = append(ranges, e.versions)
			texts = append(texts, text)
		}
	}

	// Ranges that contain all these samples contain every version.
	samples := boundaryVersions(strings.Join(texts, " "))
	if !areAllInRanges(samples, ranges...) {
		return nil
	}
	for _, r := range ranges {
		if areAllInRanges(samples, r) {
			return nil // this range matches every version by itself
		}
	}
	return fmt.Errorf("%q match every version together, since one matching entry is enough; write both bounds "+
		"in one entry, as in \">=2.0 <3\"", texts)
}

// areAllInRanges reports whether each of the versions is in at least one of the ranges.
func areAllInRanges(versions []*semver.Version, ranges ...*semver.Constraints) bool {
	for _, version := range versions {
		containsVersion := func(c *semver.Constraints) bool { return c.Check(version) }
		if !slices.ContainsFunc(ranges, containsVersion) {
			return false
		}
	}
	return true
}

// boundaryVersions returns the versions at which the ranges in text can begin or end: 0.0.0, each version in
// text, and the next patch, minor and major version after it. Testing these samples replaces testing all
// versions.
func boundaryVersions(text string) []*semver.Version {
	out := []*semver.Version{semver.New(0, 0, 0, "", "")}
	for _, n := range versionNumber.FindAllString(text, -1) {
		if v, err := semver.NewVersion(n); err == nil {
			patch := v.IncPatch()
			minor := v.IncMinor()
			major := v.IncMajor()
			out = append(out, v, &patch, &minor, &major)
		}
	}
	return out
}
