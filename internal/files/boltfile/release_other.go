//go:build !linux

package boltfile

// release does nothing on systems other than Linux.
func release(uintptr, int64) {}
