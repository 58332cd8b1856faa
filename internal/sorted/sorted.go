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

// tree implements Set. It does not embed the B-tree, since Go would then compile wrappers for all of its methods,
// and for each type of item.
type tree[T any] struct{ items *btree.BTreeG[T] }

// New returns an empty set that is ordered by less.
func New[T any](less func(a, b T) bool) Set[T] {
	return &tree[T]{btree.NewBTreeGOptions(less, btree.Options{NoLocks: true})}
}

func (t *tree[T]) Len() int                           { return t.items.Len() }
func (t *tree[T]) Get(key T) (T, bool)                { return t.items.Get(key) }
func (t *tree[T]) Set(item T) (T, bool)               { return t.items.Set(item) }
func (t *tree[T]) Delete(key T) (T, bool)             { return t.items.Delete(key) }
func (t *tree[T]) Clear()                             { t.items.Clear() }
func (t *tree[T]) Min() (T, bool)                     { return t.items.Min() }
func (t *tree[T]) Max() (T, bool)                     { return t.items.Max() }
func (t *tree[T]) PopMin() (T, bool)                  { return t.items.PopMin() }
func (t *tree[T]) Items() []T                         { return t.items.Items() }
func (t *tree[T]) Scan(visit func(T) bool)            { t.items.Scan(visit) }
func (t *tree[T]) Reverse(visit func(T) bool)         { t.items.Reverse(visit) }
func (t *tree[T]) Ascend(from T, visit func(T) bool)  { t.items.Ascend(from, visit) }
func (t *tree[T]) Descend(from T, visit func(T) bool) { t.items.Descend(from, visit) }
func (t *tree[T]) Copy() Set[T]                       { return &tree[T]{t.items.Copy()} }
