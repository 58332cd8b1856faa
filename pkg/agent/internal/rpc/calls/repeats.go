package calls

import (
	"sync"
	"time"
)

const (
	// repeat is how long equal calls are logged only once.
	repeat     = time.Minute
	maxRepeats = 1024
)

// Repeats remembers which calls were logged lately, so that whoever repeats one does not fill the log.
type Repeats struct {
	mu   sync.Mutex
	last map[string]time.Time
}

// First reports whether a call is to be logged, since no equal one was lately.
func (r *Repeats) First(key string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Now()
	if at, known := r.last[key]; known && now.Sub(at) < repeat {
		return false
	}
	if r.last == nil || len(r.last) >= maxRepeats {
		r.last = map[string]time.Time{}
	}
	r.last[key] = now
	return true
}
