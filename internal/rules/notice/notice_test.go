package notice

import (
	"testing"
	"time"
)

func TestLevel(t *testing.T) {
	for _, c := range []struct {
		kind           Kind
		left, lifetime time.Duration
		want           Level
	}{
		{Fabric, 23 * time.Hour, day, None},
		{Fabric, 5 * time.Hour, day, Due},
		{Fabric, 14 * day, 365 * day, None},
		{Fabric, 13 * day, 0, Due},
		{Fabric, 0, day, Over},
		{Account, 29 * day, 30 * day, None},
		{Account, 29 * day, 365 * day, Early},
		{Authority, 60 * day, 3650 * day, None},
		{SigningKey, 59 * day, 0, Early},
		{SigningKey, 3 * day, 0, Due},
	} {
		if got := c.kind.Level(c.left, c.lifetime); got != c.want {
			t.Errorf("%+v: got %d", c, got)
		}
	}
}

func TestDisk(t *testing.T) {
	for _, c := range []struct {
		freeMiB, totalMiB int64
		want              Level
	}{{2048, 100_000, None}, {2047, 100_000, Early}, {511, 100_000, Due}, {900, 4000, None}, {300, 4000, Early}, {60, 64, Over}} {
		if got := Disk(c.freeMiB<<20, c.totalMiB<<20); got != c.want {
			t.Errorf("%+v: got %d", c, got)
		}
	}
}

func TestReportedDisk(t *testing.T) {
	const total = 105e9
	for steps, want := range []Level{Over, Early, Early, Early, Early, None} {
		if got := ReportedDisk(int64(steps)*total/DiskSteps, total); got != want {
			t.Errorf("%d steps are free: level %d, want %d", steps, got, want)
		}
	}
}

// TestRoundFree: the rounding makes no disk count as full, and none as low that has plenty of room.
func TestRoundFree(t *testing.T) {
	for _, total := range []int64{1 << 30, 3e9, 10 << 30, 105e9, 4 << 40} {
		before := int64(0)
		for free := int64(0); free < min(total, 50<<30); free += 7 << 20 {
			rounded := RoundFree(free, total)
			exact, reported := Disk(free, total), ReportedDisk(rounded, total)
			wronglyLow := reported != None && free >= max(2*Reserve(total), MinFree)+fineStep
			if rounded < before || rounded > free || wronglyLow || (exact == Over) != (reported == Over) {
				t.Fatalf("%d of %d are reported as %d, with level %d instead of %d", free, total, rounded, reported, exact)
			}
			before = rounded
		}
	}
}
