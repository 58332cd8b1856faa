package screen

import (
	"sync"
	"time"
)

// firstPause is the time between the first two lines of a Pacer.
const firstPause = 10 * time.Second

// Pacer limits the number of progress lines in a log. It prints the first state at once. After that it prints
// the newest state after each pause, and each pause is twice as long as the one before. That makes at most 9
// lines in an hour, and 14 in a day.
//
// The zero value is ready to use. A Pacer is safe for concurrent use.
type Pacer struct {
	mu    sync.Mutex
	state string        // the newest state
	print func()        // prints the newest state; it is nil once that state has been printed
	pause time.Duration // the length of the latest pause
	timer *time.Timer   // ends the current pause; if it is nil, the next state is printed at once
}

// Set records a new state, and the function that prints it. It ignores a state that has not changed.
func (p *Pacer) Set(state string, print func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if state == p.state {
		return
	}

	p.state = state
	p.print = print
	if p.timer == nil {
		p.flush()
	}
}

// flush ends the current pause. If a state is waiting, it prints that state and starts the next pause. The
// caller must hold p.mu.
func (p *Pacer) flush() {
	p.timer = nil
	if p.print == nil {
		return
	}

	p.print()
	p.print = nil
	p.pause = max(2*p.pause, firstPause)
	p.timer = time.AfterFunc(p.pause, func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.flush()
	})
}

// Stop drops a state that has not been printed yet. Call it before you print the final result.
func (p *Pacer) Stop() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.print = nil
	if p.timer != nil {
		p.timer.Stop()
	}
}
