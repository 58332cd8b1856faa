//go:build unix

package space

import "syscall"

// sameDevice reports whether two directories are on the same file system. It returns true if it can't find
// out.
func sameDevice(a, b string) bool {
	var x, y syscall.Stat_t
	return syscall.Stat(a, &x) != nil || syscall.Stat(b, &y) != nil || x.Dev == y.Dev
}
