package space

import (
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/registry"
)

func TestChoose(t *testing.T) {
	older, newer := time.Unix(1, 0), time.Unix(2, 0)
	r := registry.Reclaimable{Garbage: 10, Expendable: 10, Previous: map[time.Time]int64{older: 10, newer: 10}}
	for _, c := range []struct {
		lack, missing int64
		want          reclaimPlan
	}{
		{lack: 10},
		{lack: 13, want: reclaimPlan{spoolBytes: 3}},
		{lack: 21, want: reclaimPlan{spoolBytes: 10, releaseUndoHolds: true}},
		{lack: 40, want: reclaimPlan{spoolBytes: 10, releaseUndoHolds: true, previousUntil: older}},
		{lack: 50, want: reclaimPlan{spoolBytes: 10, releaseUndoHolds: true, previousUntil: newer}},
		{lack: 57, missing: 7},
	} {
		if got, missing := planReclaim(c.lack, 10, r); got != c.want || missing != c.missing {
			t.Errorf("for %d bytes: %+v and %d missing, want %+v and %d", c.lack, got, missing, c.want, c.missing)
		}
	}
}
