package userconf

import (
	"os"

	"golang.org/x/sys/windows"
)

// lockFile blocks until it has an exclusive lock on the first byte of f. Closing the file releases the lock.
func lockFile(f *os.File) error {
	return windows.LockFileEx(windows.Handle(f.Fd()), windows.LOCKFILE_EXCLUSIVE_LOCK, 0, 1, 0, &windows.Overlapped{})
}
