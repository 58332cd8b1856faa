// Package faultfs makes disk operations fail by label, for tests. The code under test calls [Faults.Check]
// before each operation. If that returns an error, the code returns it instead of running the operation.
// Faults is safe for concurrent use.
package faultfs

import (
	"errors"
	"sync"
)

// ErrInjected is the default error of a failed operation.
var ErrInjected = errors.New("faultfs: injected fault")

// Faults records operations and makes selected ones fail. The zero value makes none fail.
type Faults struct {
	mu    sync.Mutex
	seen  map[string]int
	order []string
	fail  map[string]map[int]error
	every map[string]error
	hook  func(op string)
}

// Check must be called before the operation op.
func (f *Faults) Check(op string) error {
	f.mu.Lock()
	if f.seen == nil {
		f.seen = make(map[string]int)
	}
	f.seen[op]++
	f.order = append(f.order, op)
	err := f.fail[op][f.seen[op]]
	if err == nil {
		err = f.every[op]
	}
	hook := f.hook
	f.mu.Unlock()
	if hook != nil {
		hook(op)
	}
	return err
}

// FailNth makes the n-th operation op fail, counted from 1, with err (nil: ErrInjected).
func (f *Faults) FailNth(op string, n int, err error) {
	if err == nil {
		err = ErrInjected
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.fail == nil {
		f.fail = make(map[string]map[int]error)
	}
	if f.fail[op] == nil {
		f.fail[op] = make(map[int]error)
	}
	f.fail[op][n] = err
}

// FailAll makes every operation op fail with err, until it is called with nil.
func (f *Faults) FailAll(op string, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.every == nil {
		f.every = make(map[string]error)
	}
	f.every[op] = err
}

// Before sets a function that is called before each operation, for example to copy the disk's state. Other
// operations may run at the same time.
func (f *Faults) Before(hook func(op string)) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.hook = hook
}

// Ops returns the operations so far, in order.
func (f *Faults) Ops() []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return append([]string(nil), f.order...)
}

// Count returns how often op was called.
func (f *Faults) Count(op string) int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.seen[op]
}
