// Package notify lets goroutines wait for changes.
package notify

import "sync"

// Notifier notifies any number of watchers of changes. The zero value is ready to use.
//
// Each watcher has a channel with one slot. It learns that something has changed, but not how often, and reads
// the new state itself. So Notify never blocks, and no queue can grow.
type Notifier struct {
	mu       sync.Mutex
	watchers map[chan struct{}]struct{}
}

// Watch returns a channel that receives a value after each change, and a function that stops the watch.
// Changes that happen before the watcher reads the channel are combined into one value.
func (n *Notifier) Watch() (<-chan struct{}, func()) {
	ch := make(chan struct{}, 1)

	n.mu.Lock()
	defer n.mu.Unlock()
	if n.watchers == nil {
		n.watchers = map[chan struct{}]struct{}{}
	}
	n.watchers[ch] = struct{}{}

	return ch, func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		delete(n.watchers, ch)
	}
}

// Notify wakes all watchers. It never blocks.
func (n *Notifier) Notify() {
	n.mu.Lock()
	defer n.mu.Unlock()
	for ch := range n.watchers {
		select {
		case ch <- struct{}{}:
		default: // a notification is already waiting
		}
	}
}
