//go:build unix

package space

import (
	"errors"
	"path/filepath"
	"syscall"
)

// sameDevice reports whether two directories are on the same file system. It returns true if it can't find
// out.
func sameDevice(a, b string) bool {
	var statA, statB syscall.Stat_t
	if syscall.Stat(a, &statA) != nil || syscall.Stat(b, &statB) != nil {
		return true
	}
	return statA.Dev == statB.Dev
}

// sameMount reports whether a file can be renamed from one directory of a file system to another. That fails between
// two mounts, such as two volumes of a container. Linux checks the mounts before it looks for the file, so sameMount
// names a file that does not exist, and writes nothing.
func sameMount(a, b string) bool {
	const missingFile = ".fanout-mount-check"
	err := syscall.Rename(filepath.Join(a, missingFile), filepath.Join(b, missingFile))
	return !errors.Is(err, syscall.EXDEV)
}
