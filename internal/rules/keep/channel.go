package keep

import (
	"regexp"
	"strings"

	"github.com/fanout-io/fanout/internal/names/tagorder"
)

// maxChannels bounds the channels of a repository. Without it, a team that promotes each build under a name of its own
// would keep all of them.
const maxChannels = 10

// commitName matches a tag that contains the ID of a commit, such as 3fa9c1e, sha-3fa9c1e or main-g3fa9c1e.
var commitName = regexp.MustCompile(`(^|[-_.])g?[0-9a-f]{7,}($|[-_.])`)

// isChannel reports whether a promoted tag is one that clusters follow, and not the name of one build.
func isChannel(t Tag) bool {
	isVersion := hasDigit(t.Name) && tagorder.IsVersion(t.Name) // that package takes "latest" for a version, too
	namesBuild := isVersion || commitName.MatchString(t.Name)
	return t.Moved || !namesBuild
}

// compareChannels orders channels by their claim to a place. Names without a digit come first, so that tags such as 1.1
// to 1.10, which move with each patch, can't displace a "stable" that rarely moves.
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
