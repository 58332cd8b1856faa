package boltfile

import "syscall"

// release unmaps the pages of a shared, read-only mapping. The next read maps them again.
func release(start uintptr, size int64) {
	_, _, _ = syscall.Syscall(syscall.SYS_MADVISE, start, uintptr(size), syscall.MADV_DONTNEED) // only a hint
}
