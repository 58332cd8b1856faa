//go:build unix

package userconf

import (
	"os"
	"syscall"
)

// lockFile blocks until it has an exclusive lock on f. Closing the file releases the lock.
func lockFile(f *os.File) error { return syscall.Flock(int(f.Fd()), syscall.LOCK_EX) }
