// Package sorted provides a sorted set that is cheap to copy.
//
// The set is a B-tree, which is hidden behind an interface to keep compilation fast. Go compiles all methods of a
// generic type again in each package that sees an instance of it, even in an unexported field. For the catalog's
// trees, that would be thousands of functions.
package sorted

import "github.com/tidwall/btree"

// Set is a sorted set. It takes no locks, so goroutines may share a set only while none of them changes it.
// The methods that iterate over the items stop when their callback returns false.
type Set[T any] interface {
	Len() int
	Get(key T) (T, bool)
	// Set adds an item. If the set had an equal item, Set replaces it, and returns the old item and true.
	Set(item T) (T, bool)
	Delete(key T) (T, bool)
	Clear()

	Min() (T, bool)
	Max() (T, bool)
	PopMin() (T, bool)
	Items() []T

	// Scan visits all items in ascending order.
	Scan(func(T) bool)
	// Reverse visits all items in descending order.
	Reverse(func(T) bool)
	// Ascend visits the items that are not less than from, in ascending order.
	Ascend(from T, visit func(T) bool)
	// Descend visits the items that are not greater than from, in descending order.
	Descend(from T, visit func(T) bool)

	// Copy returns a copy that shares all memory with the original until one of them changes. For concurrent
	// use, a call of Copy counts as a change of the original.
	Copy() Set[T]
}

// tree implements Set.
type tree[T any] struct{ *btree.BTreeG[T] }

// New returns an empty set that is ordered by less.
func New[T any](less func(a, b T) bool) Set[T] {
	return tree[T]{btree.NewBTreeGOptions(less, btree.Options{NoLocks: true})}
}

func (t tree[T]) Copy() Set[T] { return tree[T]{t.BTreeG.Copy()} }
