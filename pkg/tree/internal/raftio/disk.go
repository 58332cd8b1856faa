// Package raftio adapts hashicorp/raft to the needs of pkg/tree. It has a log store that survives a full disk,
// a check of raft's files for damage, a transport whose connections name the server that they are meant for, a
// snapshot store that passes metadata to the state machine, and a logger that writes to slog.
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
	// retryPause is the pause between attempts to write to a disk that fails.
	retryPause = time.Second

	// A write counts as stalled when it takes twice as long as the slowest recent write, but not before
	// minStall, and at the latest after maxStall. A leader with a stalled write stops its heartbeats, so the
	// others elect a new one. Because the timeout adapts, a disk that is merely slow causes one election, and
	// not one for each write.
	minStall = 15 * time.Second
	maxStall = 2 * time.Minute
	// slowWriteMemory is for how long a slow write counts as recent.
	slowWriteMemory = time.Hour
)

// ErrStalled means that a write has not returned for a long time.
var ErrStalled error = &fs.PathError{Op: "write", Path: "raft.db", Err: errors.New("the disk does not answer")}

// Store is the storage to which raft writes its log and its term. raftboltdb.BoltStore implements it.
type Store interface {
	raft.LogStore
	raft.StableStore
}

// Disk wraps a Store, and protects raft while its files can't be written, usually because the disk is full.
// Raft itself handles failed writes badly:
//
//   - It panics when it can't write its term.
//   - A follower that has truncated its log, and then can't append to it, stops working until it restarts.
//   - A leader without other members loses and wins its leadership several times a second.
//
// So Disk retries a write until it succeeds. Meanwhile this member is silent, as if it were down, and the
// group works without it. The exception is a leader with other members: it gives up its leadership, since one
// of them may have free space.
type Disk struct {
	Store
	// injectFailure lets tests fail a write. It may be nil.
	injectFailure func(op string) error
	log           *slog.Logger
	// canYield reports whether this member is a leader that another member can replace. Raft then gets the
	// error of a failed append, and gives up its leadership.
	canYield func() bool
	// onChange is called when writes begin to fail, stall, or succeed again.
	onChange func()

	// stopped is closed by Stop.
	stopped  chan struct{}
	stopOnce sync.Once

	// retryingAsLeader is set while a leader that could yield retries a write instead. See StoreLogs.
	retryingAsLeader atomic.Bool

	mu            sync.Mutex
	lastErr       error         // the result of the last write, or ErrStalled
	slowestWrite  time.Duration // the duration of the slowest recent write
	lastSlowWrite time.Time     // when the last slow write ended
}

// NewDisk returns a Disk that writes to store. injectFailure is for tests, and may be nil. See the fields of
// Disk for canYield and onChange.
func NewDisk(
	store Store, injectFailure func(op string) error, log *slog.Logger, canYield func() bool, onChange func(),
) *Disk {
	return &Disk{
		Store:         store,
		injectFailure: injectFailure,
		log:           log,
		canYield:      canYield,
		onChange:      onChange,
		stopped:       make(chan struct{}),
	}
}

// Stop ends all retries. From now on, a write that fails returns its error. Call it before raft is shut down.
func (d *Disk) Stop() { d.stopOnce.Do(func() { close(d.stopped) }) }

// Err returns the error of the last write, or ErrStalled if a write is stalled. It returns nil if the last
// write succeeded.
func (d *Disk) Err() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	// The retries block the leader's raft just like a disk that does not answer, so they count as a stall.
	if d.lastErr != nil && d.retryingAsLeader.Load() {
		return ErrStalled
	}
	return d.lastErr
}

// diskState is what the result of the last write says about the disk.
type diskState int

const (
	diskWorking diskState = iota
	diskFailing
	diskStalled
)

func stateAfter(result error) diskState {
	if result == nil {
		return diskWorking
	}
	if result == ErrStalled {
		return diskStalled
	}
	return diskFailing
}

// recordResult stores the result of a write. If the state of the disk has changed, it logs that and calls
// onChange.
func (d *Disk) recordResult(err error) {
	d.mu.Lock()
	previous := d.lastErr
	d.lastErr = err
	d.mu.Unlock()

	if stateAfter(err) == stateAfter(previous) {
		return
	}
	if err != nil {
		d.log.Warn("the raft log can't be written: this member takes no part in the group until it can",
			"error", err)
	} else {
		d.log.Info("the raft log can be written again")
	}
	d.onChange()
}

// writeOnce makes one attempt to write, and records the result. If the write takes too long, it records
// ErrStalled and keeps waiting. A stalled write can't be abandoned, since it may still reach the log.
func (d *Disk) writeOnce(op string, write func() error) (err error) {
	began := time.Now()
	stallRecorded := make(chan struct{})
	stallTimer := time.AfterFunc(d.stallTimeout(), func() {
		d.recordResult(ErrStalled)
		close(stallRecorded)
	})

	if d.injectFailure != nil {
		err = d.injectFailure(op)
	}
	if err == nil {
		err = write()
	}

	// If the timer has fired, wait for it, so that ErrStalled can't overwrite the real result.
	if !stallTimer.Stop() {
		<-stallRecorded
	}

	d.rememberIfSlow(time.Since(began))
	d.recordResult(err)
	return err
}

// rememberIfSlow records the duration of a slow write, so that the next writes get more time.
func (d *Disk) rememberIfSlow(took time.Duration) {
	if took <= minStall/2 {
		return // twice this duration would not raise the timeout
	}
	if took >= maxStall {
		return // this is a stall with any timeout
	}

	d.mu.Lock()
	d.slowestWrite = max(d.slowestWrite, took)
	d.lastSlowWrite = time.Now()
	d.mu.Unlock()
}

// stallTimeout returns after how long the next write counts as stalled.
func (d *Disk) stallTimeout() time.Duration {
	d.mu.Lock()
	defer d.mu.Unlock()
	if time.Since(d.lastSlowWrite) > slowWriteMemory {
		d.slowestWrite = 0
	}
	return min(max(2*d.slowestWrite, minStall), maxStall)
}

// writeWithRetries repeats a write until it succeeds. After Stop, it returns the error instead.
func (d *Disk) writeWithRetries(op string, write func() error) error {
	for {
		err := d.writeOnce(op, write)
		if err == nil {
			return nil
		}

		select {
		case <-d.stopped:
			return err
		case <-time.After(retryPause):
		}
	}
}

// StoreLogs implements raft.LogStore. It retries a failed write, except at a leader that another member can
// replace. There it returns the error, so that raft gives up the leadership. Entries that change the list of
// members are always retried.
func (d *Disk) StoreLogs(logs []*raft.Log) error {
	write := func() error { return d.Store.StoreLogs(logs) }
	if !d.canYield() {
		return d.writeWithRetries("raft.append", write)
	}

	changesMembers := slices.ContainsFunc(logs, func(l *raft.Log) bool { return l.Type == raft.LogConfiguration })
	if changesMembers {
		// After an error, raft would use a list of members that was neither stored nor sent to the others.
		d.retryingAsLeader.Store(true)
		defer d.retryingAsLeader.Store(false)
		return d.writeWithRetries("raft.append", write)
	}
	return d.writeOnce("raft.append", write)
}

// StoreLog implements raft.LogStore.
func (d *Disk) StoreLog(log *raft.Log) error { return d.StoreLogs([]*raft.Log{log}) }

// Set implements raft.StableStore.
func (d *Disk) Set(key, value []byte) error {
	return d.writeWithRetries("raft.set", func() error { return d.Store.Set(key, value) })
}

// SetUint64 implements raft.StableStore. It doesn't write a value that is already stored, so that raft can
// start on a full disk.
func (d *Disk) SetUint64(key []byte, value uint64) error {
	if stored, err := d.GetUint64(key); err == nil && stored == value {
		return nil
	}

	err := d.writeWithRetries("raft.set", func() error { return d.Store.SetUint64(key, value) })
	if err != nil {
		// The write fails only after Stop, while raft is being shut down. Raft would panic on the error, so
		// end its goroutine instead.
		runtime.Goexit()
	}
	return nil
}
