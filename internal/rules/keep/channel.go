package keep

import (
	"regexp"
	"strings"

	"github.com/fanout-io/fanout/internal/names/tagorder"
)

// maxChannels is the maximum number of channels of a repository whose images stay. Without this limit, a team
// that promotes each build under a new name would keep all of its builds.
const maxChannels = 10

// commitName matches a tag that contains the ID of a commit, such as 3fa9c1e, sha-3fa9c1e or main-g3fa9c1e.
var commitName = regexp.MustCompile(`(^|[-_.])g?[0-9a-f]{7,}($|[-_.])`)

// IsChannel reports whether a promoted tag is a channel: a tag that clusters follow from image to image, such
// as "live". Every tag that has moved is a channel. Any other tag is a channel unless its name looks like a
// version or a commit.
func IsChannel(t Tag) bool {
	// tagorder also treats "latest" as a version, so a digit is required here.
	isVersion := hasDigit(t.Name) && tagorder.IsVersion(t.Name)
	namesBuild := isVersion || commitName.MatchString(t.Name)
	return t.Moved || !namesBuild
}

// compareChannels orders channels by their priority for the maxChannels places. Names without a digit come
// first, so that tags such as 1.1 to 1.10, which move with each patch, can't displace a "stable" that rarely
// moves. Within both classes, the most recently promoted channel comes first.
func compareChannels(a, b Tag) int {
	switch {
	case hasDigit(a.Name) == hasDigit(b.Name):
		return b.Promoted.Compare(a.Promoted)
	case hasDigit(a.Name):
		return 1
	}
	return -1
}

func hasDigit(name string) bool { return strings.ContainsAny(name, "0123456789") }
