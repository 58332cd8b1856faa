package boltfile

import "syscall"

// release removes the pages of a shared, read-only mapping from the resident memory of the process. The next
// read maps them again.
func release(start uintptr, size int64) {
	_, _, _ = syscall.Syscall(syscall.SYS_MADVISE, start, uintptr(size), syscall.MADV_DONTNEED) // only a hint
}
