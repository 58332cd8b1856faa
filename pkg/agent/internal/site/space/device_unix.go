//go:build unix

package space

import "syscall"

// sameDevice reports whether two directories are on the same file system. It returns true if it can't find
// out.
func sameDevice(a, b string) bool {
	var statA, statB syscall.Stat_t
	if syscall.Stat(a, &statA) != nil || syscall.Stat(b, &statB) != nil {
		return true
	}
	return statA.Dev == statB.Dev
}
