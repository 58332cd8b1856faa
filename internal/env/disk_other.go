//go:build !linux

package env

// diskSpace is the real Env.DiskSpace.
func diskSpace(string) (free, total int64, ok bool) { return 0, 0, false }
