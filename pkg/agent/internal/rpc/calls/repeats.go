package calls

import (
	"sync"
	"time"
)

const (
	// repeatWindow is the time within which equal calls are logged only once.
	repeatWindow = time.Minute
	// maxRepeats bounds the number of calls that Repeats remembers. At the bound, it forgets all of them.
	maxRepeats = 1024
)

// Repeats remembers which calls were logged recently, so that a client that repeats a call does not fill the
// log. The zero value is ready to use.
type Repeats struct {
	mu         sync.Mutex
	lastLogged map[string]time.Time
}

// ShouldLog reports whether no call with the same key was logged within repeatWindow. If so, it records the
// call as logged now.
func (r *Repeats) ShouldLog(key string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()

	now := time.Now()
	if at, known := r.lastLogged[key]; known && now.Sub(at) < repeatWindow {
		return false
	}

	if r.lastLogged == nil || len(r.lastLogged) >= maxRepeats {
		r.lastLogged = map[string]time.Time{}
	}
	r.lastLogged[key] = now
	return true
}
