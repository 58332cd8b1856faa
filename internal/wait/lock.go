package wait

import (
	"context"
	"sync"
)

// Lock is a mutex that may be held across a network call or a pause. The zero value is unlocked.
//
// Unlike with sync.Mutex, a goroutine can stop waiting for it, and a waiting goroutine does not keep the
// virtual clock of testing/synctest from advancing.
type Lock struct {
	once sync.Once
	held chan struct{} // has one element while the lock is held
}

// semaphore returns l.held. It creates the channel at the first call, so that the zero Lock is usable.
func (l *Lock) semaphore() chan struct{} {
	l.once.Do(func() { l.held = make(chan struct{}, 1) })
	return l.held
}

// Lock waits for the lock. If ctx ends first, it returns context.Cause(ctx), and the caller does not hold the
// lock. A free lock is taken even if ctx has already ended.
func (l *Lock) Lock(ctx context.Context) error {
	if l.TryLock() {
		return nil
	}
	select {
	case l.semaphore() <- struct{}{}:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// Hold is like Lock, but has no context, and waits as long as necessary.
func (l *Lock) Hold() { l.semaphore() <- struct{}{} }

// TryLock takes the lock if it is free, and reports whether it did.
func (l *Lock) TryLock() bool {
	select {
	case l.semaphore() <- struct{}{}:
		return true
	default:
		return false
	}
}

// Unlock releases the lock, which must be held.
func (l *Lock) Unlock() { <-l.semaphore() }
