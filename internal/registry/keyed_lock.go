package registry

import (
	"context"
	"sync"
)

// keyedLock is a set of mutexes, one for each key. The zero value is ready to use.
type keyedLock struct {
	mu    sync.Mutex
	locks map[string]*keyLock
}

// keyLock is the mutex for one key of a keyedLock.
type keyLock struct {
	// held contains a value while the lock is held.
	held chan struct{}
	// users counts the goroutines that hold the lock or wait for it. It is guarded by keyedLock.mu.
	users int
}

// lock waits for the lock of the key, and returns the function that releases it. If ctx ends first, lock
// returns the context's cause.
func (k *keyedLock) lock(ctx context.Context, key string) (unlock func(), err error) {
	k.mu.Lock()
	if k.locks == nil {
		k.locks = map[string]*keyLock{}
	}
	entry := k.locks[key]
	if entry == nil {
		entry = &keyLock{held: make(chan struct{}, 1)}
		k.locks[key] = entry
	}
	entry.users++
	k.mu.Unlock()

	// The last user removes the entry, so that the map does not grow with every key.
	dropUser := func() {
		k.mu.Lock()
		defer k.mu.Unlock()
		entry.users--
		if entry.users == 0 {
			delete(k.locks, key)
		}
	}

	select {
	case entry.held <- struct{}{}:
		return func() {
			<-entry.held
			dropUser()
		}, nil
	case <-ctx.Done():
		dropUser()
		return nil, context.Cause(ctx)
	}
}
