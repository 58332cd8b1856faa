//go:build !linux

package store

import "os"

// writeBack does nothing, since only Linux can start to write a file without waiting for the result.
func writeBack(*os.File, int64, int64) {}

// dropFromCache does nothing on these systems.
func dropFromCache(*os.File, int64) {}
