//go:build !unix

package space

// sameDevice assumes that two directories are on the same file system, because this platform can't check it.
func sameDevice(_, _ string) bool { return true }
