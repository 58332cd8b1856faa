package calls

import (
	"sync"
	"time"
)

const (
	// repeatWindow is how long equal calls are logged only once.
	repeatWindow = time.Minute
	maxRepeats   = 1024
)

// Repeats remembers which calls were logged lately, so that whoever repeats one does not fill the log.
type Repeats struct {
	mu         sync.Mutex
	lastLogged map[string]time.Time
}

// ShouldLog reports whether a call is to be logged, since no equal one was lately.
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
