//go:build !linux

package env

// diskSpace implements Env.DiskSpace for Real. On systems other than Linux, the space is always unknown.
func diskSpace(string) (free, total int64, ok bool) { return 0, 0, false }
