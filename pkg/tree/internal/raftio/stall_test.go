package raftio

import (
	"log/slog"
	"syscall"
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

func TestDisk_StoresEachListOfMembers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, began := raft.NewInmemStore(), time.Now()
		d := NewDisk(store, func(string) error {
			if time.Since(began) < time.Minute {
				return syscall.ENOSPC
			}
			return nil
		}, slog.New(slog.DiscardHandler), func() bool { return true }, func() {})
		if err := d.StoreLog(&raft.Log{Index: 1}); err == nil {
			t.Fatal("a leader does not yield")
		}
		time.AfterFunc(time.Second, func() {
			if d.Err() != ErrStalled {
				t.Errorf("the leader keeps leading while it waits: %v", d.Err())
			}
		})
		err := d.StoreLog(&raft.Log{Index: 1, Type: raft.LogConfiguration})
		if last, _ := store.LastIndex(); err != nil || last != 1 || d.Err() != nil {
			t.Errorf("%v, %v, and the log ends at %d", err, d.Err(), last)
		}
	})
}
