//go:build !unix

package space

// sameDevice assumes that two directories are on the same file system, because this platform can't check it.
func sameDevice(_, _ string) bool { return true }

// sameMount returns false, because these systems can't rename a file that is open.
func sameMount(_, _ string) bool { return false }
