// Package grouppath works with the paths of groups, such as hq/guangdong/shenzhen. The path of a group begins
// with the path of its parent. The path of headquarters, the top group, has no slash.
package grouppath

import (
	"cmp"
	"regexp"
	"strings"
)

var validPath = regexp.MustCompile(`^[a-z0-9]([a-z0-9._-]*[a-z0-9])?(/[a-z0-9]([a-z0-9._-]*[a-z0-9])?){0,15}$`)

// Valid reports whether path is a valid path of a group: at most 16 names, joined by '/'.
func Valid(path string) bool { return validPath.MatchString(path) }

// Parent returns the path of the parent group, or "" for headquarters.
func Parent(group string) string {
	if i := strings.LastIndexByte(group, '/'); i >= 0 {
		return group[:i]
	}
	return ""
}

// Below reports whether group is a descendant of ancestor.
func Below(group, ancestor string) bool { return strings.HasPrefix(group, ancestor+"/") }

// Within reports whether group equals ancestor or is a descendant of it.
func Within(group, ancestor string) bool { return group == ancestor || Below(group, ancestor) }

// Headquarters returns the path of a group's headquarters, which is the first name in the group's path.
func Headquarters(group string) string {
	for parent := Parent(group); parent != ""; parent = Parent(group) {
		group = parent
	}
	return group
}

// Compare orders groups such that parents come before their children, and subtrees stay together.
func Compare(a, b string) int {
	for i := range min(len(a), len(b)) {
		if a[i] == b[i] {
			continue
		}

		// A slash sorts first, so that a group is directly followed by its descendants.
		switch {
		case a[i] == '/':
			return -1
		case b[i] == '/':
			return 1
		}
		return cmp.Compare(a[i], b[i])
	}
	return cmp.Compare(len(a), len(b))
}

// Common returns the lowest group that is, or is above, each of the given groups. It returns "" if there is none.
func Common(groups []string) string {
	if len(groups) == 0 {
		return ""
	}

	common := groups[0]
	for _, group := range groups[1:] {
		for common != "" && !Within(group, common) {
			common = Parent(common)
		}
	}
	return common
}
