// Package grouppath works with the paths of groups, such as hq/guangdong/shenzhen. The path of a group begins
// with that of its parent; headquarters has no slash.
package grouppath

import (
	"cmp"
	"regexp"
	"strings"
)

var form = regexp.MustCompile(`^[a-z0-9]([a-z0-9._-]*[a-z0-9])?(/[a-z0-9]([a-z0-9._-]*[a-z0-9])?){0,15}$`)

// Valid reports whether a group can have a path: at most 16 names, joined by '/'.
func Valid(path string) bool { return form.MatchString(path) }

// Parent returns the path of the parent group, or "" for headquarters.
func Parent(group string) string {
	if i := strings.LastIndexByte(group, '/'); i >= 0 {
		return group[:i]
	}
	return ""
}

// Below reports whether a group is a descendant of another.
func Below(group, above string) bool { return strings.HasPrefix(group, above+"/") }

// Within reports whether a group is another group or a descendant of it.
func Within(group, above string) bool { return group == above || Below(group, above) }

// Headquarters returns the path of headquarters.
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
		switch { // a slash sorts first, so that a path is followed by what is below it
		case a[i] == '/':
			return -1
		case b[i] == '/':
			return 1
		}
		return cmp.Compare(a[i], b[i])
	}
	return cmp.Compare(len(a), len(b))
}
