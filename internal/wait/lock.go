package wait

import (
	"context"
	"sync"
)

// Lock is a mutex that may be held across a network call or a pause. The zero value is unlocked.
//
// Unlike with sync.Mutex, a goroutine can give up waiting, and its wait does not stop the virtual time of
// testing/synctest.
type Lock struct {
	once sync.Once
	held chan struct{}
}

func (l *Lock) semaphore() chan struct{} {
	l.once.Do(func() { l.held = make(chan struct{}, 1) })
	return l.held
}

// Lock waits for the lock. If ctx ends first, it returns the cause, and the caller does not hold the lock.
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

// Hold is Lock for a caller that can't give up.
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
