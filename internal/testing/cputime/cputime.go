// Package cputime lets benchmarks report processor time, which depends less on the load of the machine than wall time.
package cputime

import (
	"runtime"
	"syscall"
	"testing"
	"time"
)

// Report runs one step of a benchmark, and reports the processor time and the allocations of the whole process.
func Report(b *testing.B, step string, f func()) {
	used := func() (time.Duration, uint64) {
		var u syscall.Rusage
		if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
			b.Fatal(err)
		}
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		return time.Duration(u.Utime.Nano() + u.Stime.Nano()), m.Mallocs
	}
	runtime.GC() // the garbage of earlier steps does not count
	cpu0, allocs0 := used()
	f()
	cpu, allocs := used()
	b.ReportMetric((cpu-cpu0).Seconds()*1000, "cpu-ms/"+step)
	b.ReportMetric(float64(allocs-allocs0), "allocs/"+step)
}
