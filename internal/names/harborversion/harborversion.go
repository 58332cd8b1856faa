// Package harborversion compares versions as Harbor reports them, such as v2.10.0-6abb4eab.
package harborversion

import (
	"regexp"
	"slices"
	"strconv"
)

var versionPattern = regexp.MustCompile(`^v?(\d{1,6})\.(\d{1,6})\.(\d{1,6})`)

// IsKnown reports whether a version begins with major.minor.patch. A Harbor that was built from source may
// report no numbers.
func IsKnown(version string) bool { return versionPattern.MatchString(version) }

// Before reports whether a version is known and older than major.minor.patch.
func Before(version string, major, minor, patch int) bool {
	m := versionPattern.FindStringSubmatch(version)
	if m == nil {
		return false
	}

	var numbers [3]int
	for i := range numbers {
		numbers[i], _ = strconv.Atoi(m[i+1]) // at most six digits can't fail
	}
	return slices.Compare(numbers[:], []int{major, minor, patch}) < 0
}
