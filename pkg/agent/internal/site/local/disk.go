package local

import (
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/env"
)

// diskSteps is in how many steps free space is reported. Else each line of a log would cause a report, which crosses
// all links up to headquarters.
const diskSteps = 200

// MinFreeSpace is the free space in bytes below which an agent does not work for long.
const MinFreeSpace = 256 << 20

// FreeSpace returns the free bytes on the disk of a folder; false: they are not known.
func FreeSpace(e *env.Env, dir string) (int64, bool) {
	free, _, ok := e.DiskSpace(dir)
	return free, ok
}

// DiskOf measures the disk of a folder for the report; nil: its size is not known.
func DiskOf(e *env.Env, dir string) *treev1.Disk {
	free, total, ok := e.DiskSpace(dir)
	if !ok {
		return nil
	}
	return &treev1.Disk{Free: inSteps(free, total), Total: total}
}

// inSteps rounds down to one of diskSteps.
func inSteps(free, total int64) int64 {
	step := max(total/diskSteps, 1)
	return free / step * step
}
