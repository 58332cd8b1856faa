package report

import (
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/rules/notice"
)

// TestSteadyDisk_LowSince: a low disk keeps its start until it has room again, and only its free space causes reports.
func TestSteadyDisk_LowSince(t *testing.T) {
	const total = 1 << 40
	start := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	var told *treev1.Disk
	for minute, step := range []struct {
		freeMiB  int64
		lowSince int // a minute; 0: it has room
		changes  bool
	}{
		{4000, 0, true}, {2040, 1, true}, {2040, 1, false}, {2050, 1, false}, {2040, 1, false}, {100, 1, true},
		{3000, 0, true}, {1000, 7, true},
	} {
		measured := &treev1.Disk{Free: notice.RoundFree(step.freeMiB<<20, total), Total: total}
		got := steadyDisk(told, measured, start.Add(time.Duration(minute)*time.Minute))
		lowSince := 0
		if got.GetLowSince() != nil {
			lowSince = int(got.GetLowSince().AsTime().Sub(start).Minutes())
		}
		if lowSince != step.lowSince || proto.Equal(got, told) == step.changes {
			t.Errorf("minute %d: %v follows %v, want %+v", minute, got, told, step)
		}
		told = got
	}
}
