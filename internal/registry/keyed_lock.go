package registry

import (
	"context"
	"sync"
)

// keyedLock is a set of mutexes, one for each key. The zero value is ready to use.
type keyedLock struct {
	mu    sync.Mutex
	locks map[string]*lockEntry
}

// lockEntry is the mutex for one key of a keyedLock.
type lockEntry struct {
	// held contains a value while the lock is held. Unlike with a sync.Mutex, a wait for it can be cancelled.
	held chan struct{}
	// users counts the goroutines that hold the lock or wait for it. It is guarded by keyedLock.mu.
	users int
}

// lock waits for the lock of the key, and returns the function that releases it. If ctx ends first, lock
// returns the context's cause.
func (k *keyedLock) lock(ctx context.Context, key string) (unlock func(), err error) {
	entry := k.addUser(key)
	select {
	case entry.held <- struct{}{}:
		return func() {
			<-entry.held
			k.removeUser(key, entry)
		}, nil
	case <-ctx.Done():
		k.removeUser(key, entry)
		return nil, context.Cause(ctx)
	}
}

// addUser counts the caller as a user of the key's entry, and returns that entry. The first user creates it.
func (k *keyedLock) addUser(key string) *lockEntry {
	k.mu.Lock()
	defer k.mu.Unlock()

	if k.locks == nil {
		k.locks = map[string]*lockEntry{}
	}
	entry := k.locks[key]
	if entry == nil {
		entry = &lockEntry{held: make(chan struct{}, 1)}
		k.locks[key] = entry
	}
	entry.users++
	return entry
}

// removeUser undoes addUser. The last user removes the entry, so that the map does not grow with every key.
func (k *keyedLock) removeUser(key string, entry *lockEntry) {
	k.mu.Lock()
	defer k.mu.Unlock()

	entry.users--
	if entry.users == 0 {
		delete(k.locks, key)
	}
}
