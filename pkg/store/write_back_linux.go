package store

import (
	"os"

	"golang.org/x/sys/unix"
)

// writeBack starts to write a range of a file to the disk, and does not wait for the result. It ignores errors, since
// the next sync of the file reports them.
func writeBack(f *os.File, off, length int64) {
	withDescriptor(f, func(fd int) { _ = unix.SyncFileRange(fd, off, length, unix.SYNC_FILE_RANGE_WRITE) })
}

// dropFromCache frees the page cache of the first bytes of a file, as far as they are on the disk.
func dropFromCache(f *os.File, length int64) {
	withDescriptor(f, func(fd int) { _ = unix.Fadvise(fd, 0, length, unix.FADV_DONTNEED) })
}

// withDescriptor calls use with the descriptor of a file, unless the file is closed.
func withDescriptor(f *os.File, use func(fd int)) {
	if conn, err := f.SyscallConn(); err == nil {
		_ = conn.Control(func(fd uintptr) { use(int(fd)) })
	}
}
