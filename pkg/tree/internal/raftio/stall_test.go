package raftio

import (
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

func TestDisk_SlowWritesStallOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var d *Disk
		stalls, takes := 0, time.Duration(0)
		d = NewDisk(raft.NewInmemStore(), func(string) error { time.Sleep(takes); return nil }, slog.New(slog.DiscardHandler),
			func() bool { return true }, func() {
				if d.Err() == ErrStalled {
					stalls++
				}
			})
		for i, step := range []struct {
			after, takes time.Duration
			stalls       int
		}{
			{0, 5 * time.Second, 0}, {0, 20 * time.Second, 1}, {0, time.Second, 1}, {0, 30 * time.Second, 1},
			{0, time.Hour, 2}, {2 * time.Hour, 20 * time.Second, 3},
		} {
			time.Sleep(step.after)
			takes = step.takes
			if err := d.StoreLog(&raft.Log{Index: uint64(i + 1)}); err != nil || d.Err() != nil || stalls != step.stalls {
				t.Fatalf("write %d: %v, %v, %d stalls", i, err, d.Err(), stalls)
			}
		}
	})
}
