// Package raftio connects raft to its surroundings: the disk that may be full, the network whose connections
// name the server they are for, the snapshots with their index, and slog.
package raftio

import (
	"errors"
	"io/fs"
	"log/slog"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

const (
	// diskPause is the pause between attempts to write to a disk that fails.
	diskPause = time.Second
	// A write is stalled after minStall, or after twice the time of the slowest one within slowMemory, up to
	// maxStall. So a disk that is merely slow causes one election, and not one for each write.
	minStall, maxStall, slowMemory = 15 * time.Second, 2 * time.Minute, time.Hour
)

// ErrStalled means that a write has not returned for a long time.
var ErrStalled error = &fs.PathError{Op: "write", Path: "raft.db", Err: errors.New("the disk does not answer")}

// Store is what raft writes to: raftboltdb.BoltStore.
type Store interface {
	raft.LogStore
	raft.StableStore
}

// Disk protects raft while its files can't be written, usually because the disk is full. Without it, raft
// panics when it can't write its term, a follower that truncated its log and can't append to it is lost until
// it restarts, and a root without other members loses and wins its leadership several times a second. So
// writes are retried until they succeed. Meanwhile this member is silent as if it were down, and the group
// works without it. A root with other members gives up its leadership instead, since one of them may have
// free space.
type Disk struct {
	Store
	injectFailure func(op string) error // see env.Env.DiskFault
	log           *slog.Logger
	// canYield reports whether raft may see that an append failed, and give up its leadership.
	canYield func() bool
	// changed is called when writes begin to fail or succeed again.
	changed  func()
	stopped  chan struct{}
	stopOnce sync.Once

	// waiting is set while a leader repeats a write instead of yielding. For the others that is a disk that does not answer.
	waiting atomic.Bool

	mu      sync.Mutex
	lastErr error
	slowest time.Duration // of the recent writes
	slowAt  time.Time     // when a write last took long
}

// NewDisk returns a Disk that writes to store. fault is for tests, and may be nil.
func NewDisk(store Store, injectFailure func(op string) error, log *slog.Logger, yields func() bool, changed func()) *Disk {
	return &Disk{
		Store:         store,
		injectFailure: injectFailure,
		log:           log,
		canYield:      yields,
		changed:       changed,
		stopped:       make(chan struct{}),
	}
}

// Stop ends all retries: writes that fail from now on return their error. It is called before raft is shut
// down.
func (d *Disk) Stop() { d.stopOnce.Do(func() { close(d.stopped) }) }

// Err returns the error of the last write, or ErrStalled; nil if it succeeded.
func (d *Disk) Err() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.lastErr != nil && d.waiting.Load() {
		return ErrStalled
	}
	return d.lastErr
}

func (d *Disk) note(err error) {
	d.mu.Lock()
	was := d.lastErr
	d.lastErr = err
	d.mu.Unlock()
	switch {
	case (was == nil) == (err == nil) && (was == ErrStalled) == (err == ErrStalled):
		return
	case err != nil:
		d.log.Warn("the raft log can't be written: this member takes no part in the group until it can",
			"error", err)
	default:
		d.log.Info("the raft log can be written again")
	}
	d.changed()
}

// try writes once. A write that is stalled can't be given up, since it may still reach the log.
func (d *Disk) try(op string, write func() error) (err error) {
	began := time.Now()
	noted := make(chan struct{})
	stall := time.AfterFunc(d.stallTime(), func() {
		d.note(ErrStalled)
		close(noted)
	})
	if d.injectFailure != nil {
		err = d.injectFailure(op)
	}
	if err == nil {
		err = write()
	}
	if !stall.Stop() {
		<-noted
	}
	if took := time.Since(began); took > minStall/2 && took < maxStall {
		d.mu.Lock()
		d.slowest = max(d.slowest, took)
		d.slowAt = time.Now()
		d.mu.Unlock()
	}
	d.note(err)
	return err
}

func (d *Disk) stallTime() time.Duration {
	d.mu.Lock()
	defer d.mu.Unlock()
	if time.Since(d.slowAt) > slowMemory {
		d.slowest = 0
	}
	return min(max(2*d.slowest, minStall), maxStall)
}

// retry writes until it succeeds or stop is called.
func (d *Disk) retry(op string, write func() error) error {
	for {
		err := d.try(op, write)
		if err == nil {
			return nil
		}
		select {
		case <-d.stopped:
			return err
		case <-time.After(diskPause):
		}
	}
}

// StoreLogs implements raft.LogStore.
func (d *Disk) StoreLogs(logs []*raft.Log) error {
	write := func() error { return d.Store.StoreLogs(logs) }
	if d.canYield() {
		if !slices.ContainsFunc(logs, func(l *raft.Log) bool { return l.Type == raft.LogConfiguration }) {
			return d.try("raft.append", write)
		}
		// Raft would use a list of members that it has not stored, and that no other member ever gets.
		d.waiting.Store(true)
		defer d.waiting.Store(false)
	}
	return d.retry("raft.append", write)
}

// StoreLog implements raft.LogStore.
func (d *Disk) StoreLog(log *raft.Log) error { return d.StoreLogs([]*raft.Log{log}) }

// Set implements raft.StableStore.
func (d *Disk) Set(key, value []byte) error {
	return d.retry("raft.set", func() error { return d.Store.Set(key, value) })
}

// SetUint64 implements raft.StableStore. It doesn't write a value that is already stored, so that raft can
// start on a full disk.
func (d *Disk) SetUint64(key []byte, value uint64) error {
	if held, err := d.GetUint64(key); err == nil && held == value {
		return nil
	}
	err := d.retry("raft.set", func() error { return d.Store.SetUint64(key, value) })
	if err != nil {
		// Raft would panic, but it is being stopped: end its goroutine instead.
		runtime.Goexit()
	}
	return nil
}
