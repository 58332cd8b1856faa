package notice

const (
	// MaxReserve is the upper limit of Reserve, in bytes.
	MaxReserve = 1 << 30
	// MinFree is the free space in bytes that an agent needs to keep working, no matter how small its disk is.
	MinFree = 256 << 20
)

// Reserve returns how many bytes the agent keeps free of images on a disk of total bytes.
func Reserve(total int64) int64 { return min(total/10, MaxReserve) }

// Disk returns the level of a disk, given its free and total bytes. The first line that applies decides:
//   - Over: less than MinFree is free.
//   - Due: less than half the reserve is free.
//   - Early: less than twice the reserve is free.
//
// Due begins well below the reserve, because in normal operation images may fill the disk up to the reserve,
// and the spool, which buffers blobs in transit, a little further.
func Disk(free, total int64) Level {
	reserve := Reserve(total)
	switch {
	case free < MinFree:
		return Over
	case free < reserve/2:
		return Due
	case free < 2*reserve:
		return Early
	}
	return None
}

const (
	// DiskSteps is the number of steps into which a disk is divided when a site reports its free space.
	// Without this rounding, each line that is written to a log would cause a new report.
	DiskSteps = 200
	// fineStep is the maximum size of a step on a disk that is nearly full, in bytes.
	fineStep = 32 << 20
)

// DiskStep returns the size of the step, in bytes, to which a site rounds its free space. On a large disk, a
// normal step is larger than the whole reserve, so the steps become finer when the disk is nearly full.
func DiskStep(free, total int64) int64 {
	step := max(total/DiskSteps, 1)
	roundedFree := free / step * step
	// "Nearly full" is the limit at which Disk begins to warn: twice the reserve.
	if roundedFree < 2*Reserve(total) {
		return min(step, fineStep)
	}
	return step
}

// RoundFree rounds free space down to a multiple of DiskStep. It never rounds from MinFree or more to below
// MinFree, since the disk would then count as full.
func RoundFree(free, total int64) int64 {
	rounded := free - free%DiskStep(free, total)
	if free >= MinFree {
		return max(rounded, MinFree)
	}
	return rounded
}

// ReportedDisk is like Disk, for free space that a site has rounded down. Older agents do not use fine steps,
// and one normal step can be half the reserve. So Due becomes Early if the rounding alone may have caused it.
func ReportedDisk(free, total int64) Level {
	level := Disk(free, total)
	maxActualFree := free + total/DiskSteps
	if level == Due && Disk(maxActualFree, total) < Due {
		return Early
	}
	return level
}
