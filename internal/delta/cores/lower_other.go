//go:build !linux

package cores

// lower does nothing, since only Linux has priorities for single threads.
func lower() {}
