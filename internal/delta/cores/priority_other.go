//go:build !linux

package cores

// lowerPriority does nothing, since only Linux has priorities for single threads.
func lowerPriority() {}
