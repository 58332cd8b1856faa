// Package lru provides caches that evict the least recently used entry when they are full.
//
// It hides the library golang-lru behind a small interface to save compile time, as package sorted does.
// Otherwise each package that sees a field of the library's generic types would compile all their methods
// again.
package lru

import (
	golanglru "github.com/hashicorp/golang-lru/v2"
	"github.com/hashicorp/golang-lru/v2/simplelru"
)

// Cache maps a bounded number of keys to values. Only Add and Get count as a use of an entry.
type Cache[K comparable, V any] interface {
	Add(key K, value V) (evicted bool)
	Get(key K) (V, bool)
	Peek(key K) (V, bool)
	Contains(key K) bool
	Remove(key K) (present bool)
	GetOldest() (K, V, bool)
	RemoveOldest() (K, V, bool)
	// Purge removes all entries.
	Purge()
	// Keys returns all keys, the least recently used first.
	Keys() []K
	// Values returns all values, the least recently used first.
	Values() []V
	Len() int
}

// New returns a cache that is safe for concurrent use. It panics unless size is positive.
func New[K comparable, V any](size int) Cache[K, V] {
	cache, err := golanglru.New[K, V](size)
	if err != nil {
		panic(err)
	}
	return cache
}

// NewUnlocked returns a cache that takes no locks, and is not safe for concurrent use. It panics unless size
// is positive. If onRemove is not nil, it is called for each entry that is evicted or removed.
func NewUnlocked[K comparable, V any](size int, onRemove func(K, V)) Cache[K, V] {
	cache, err := simplelru.NewLRU(size, onRemove)
	if err != nil {
		panic(err)
	}
	return cache
}
