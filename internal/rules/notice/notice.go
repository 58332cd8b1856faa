// Package notice decides when people hear that something runs out: the validity of a certificate, a key or an account,
// or the space on a disk.
package notice

import "time"

// Level is how near the end is.
type Level int

// The levels, from far to near.
const (
	None  Level = iota
	Early       // there is time to plan the remedy
	Due         // somebody must act now
	Over        // it has ended
)

// Kind is a thing that expires. Sites report these words.
type Kind string

// The kinds.
const (
	Fabric     Kind = "fabric" // the certificate of a site, a person or a pipeline
	HTTP       Kind = "http"
	Registry   Kind = "registry"
	Account    Kind = "account" // the agent's robot account in Harbor
	Authority  Kind = "authority"
	SigningKey Kind = "signing-key"
)

const (
	day       = 24 * time.Hour
	duePeriod = 14 * day
)

// earlyPeriods are for the kinds whose renewal needs an offline key, all machines, or another team.
var earlyPeriods = map[Kind]time.Duration{Account: 30 * day, Authority: 60 * day, SigningKey: 60 * day}

// Period returns how long before its end something is announced. That is at most a quarter of its lifetime, since
// short-lived things are renewed late. A lifetime of 0 is not known.
func (k Kind) Period(lifetime time.Duration) time.Duration {
	period := max(earlyPeriods[k], duePeriod)
	if lifetime > 0 {
		return min(period, lifetime/4)
	}
	return period
}

// Level judges the time that is left of a lifetime.
func (k Kind) Level(left, lifetime time.Duration) Level {
	switch {
	case left <= 0:
		return Over
	case left >= k.Period(lifetime):
		return None
	case left >= duePeriod:
		return Early
	}
	return Due
}

// AccountLifetime returns the lifetime of an account for which Harbor gives a number of days. It returns 0 if more than
// that is left, since the number is then not the lifetime.
func AccountLifetime(days int64, left time.Duration) time.Duration {
	if lifetime := time.Duration(days) * day; lifetime > 0 && left < lifetime+time.Hour { // the clocks may differ
		return lifetime
	}
	return 0
}

const (
	// MaxReserve is the reserve of a large disk in bytes.
	MaxReserve = 1 << 30
	// MinFree is the free space in bytes below which an agent does not work for long, however small its disk is.
	MinFree = 256 << 20
)

// Reserve returns how many bytes of a disk the agent keeps free of images.
func Reserve(total int64) int64 { return min(total/10, MaxReserve) }

// Disk judges the free space of a disk. Images and the spool may fill it up to the reserve, and the spool a little
// further, so that alone is only Early. Below MinFree, the disk counts as full.
func Disk(free, total int64) Level {
	switch reserve := Reserve(total); {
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
	// DiskSteps is in how many steps a site reports its free space. Otherwise each line of a log would cause a report.
	DiskSteps = 200
	// fineStep is the largest step of a disk that is nearly full, in bytes.
	fineStep = 32 << 20
)

// DiskStep returns the step in which a site reports this much free space. One step of a large disk is more than its
// whole reserve, so the steps are finer near the end.
func DiskStep(free, total int64) int64 {
	step := max(total/DiskSteps, 1)
	if free/step*step < 2*Reserve(total) {
		return min(step, fineStep)
	}
	return step
}

// RoundFree rounds free space down to a step, but not so far that a disk with room counts as full.
func RoundFree(free, total int64) int64 {
	rounded := free - free%DiskStep(free, total)
	if free >= MinFree {
		return max(rounded, MinFree)
	}
	return rounded
}

// ReportedDisk is Disk for free space that was rounded down. Older agents have no fine steps, and one step can be half
// the reserve, so the rounding alone must not make it Due.
func ReportedDisk(free, total int64) Level {
	level := Disk(free, total)
	if level == Due {
		return max(Early, Disk(free+total/DiskSteps, total))
	}
	return level
}
