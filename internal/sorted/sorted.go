// Package sorted has a sorted set whose copies are cheap.
//
// It hides a B-tree behind an interface for the sake of the compiler. Go compiles all methods of a generic type again in each
// package that sees an instance of it, even in an unexported field. For the catalog's trees that is thousands of functions.
package sorted

import "github.com/tidwall/btree"

// Set is a sorted set. It takes no locks, so only a set that nobody changes may be shared. A function that gets the items
// returns false to stop.
type Set[T any] interface {
	Len() int
	Get(key T) (T, bool)
	// Set adds an item, and returns the one that it replaces.
	Set(item T) (T, bool)
	Delete(key T) (T, bool)
	Clear()
	Min() (T, bool)
	Max() (T, bool)
	PopMin() (T, bool)
	Items() []T
	// Scan visits all items in ascending order, and Reverse in descending order.
	Scan(func(T) bool)
	Reverse(func(T) bool)
	// Ascend begins at the first item that is not less than from, and Descend at the last one that is not greater.
	Ascend(from T, visit func(T) bool)
	Descend(from T, visit func(T) bool)
	// Copy shares all memory with the original until one of them changes. It counts as a change.
	Copy() Set[T]
}

type tree[T any] struct{ *btree.BTreeG[T] }

// New returns an empty set.
func New[T any](less func(a, b T) bool) Set[T] {
	return tree[T]{btree.NewBTreeGOptions(less, btree.Options{NoLocks: true})}
}

func (t tree[T]) Copy() Set[T] { return tree[T]{t.BTreeG.Copy()} }
