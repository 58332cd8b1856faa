//go:build unix

package space

import "syscall"

// sameDevice reports whether two directories are on one file system. In doubt they are.
func sameDevice(a, b string) bool {
	var x, y syscall.Stat_t
	return syscall.Stat(a, &x) != nil || syscall.Stat(b, &y) != nil || x.Dev == y.Dev
}
