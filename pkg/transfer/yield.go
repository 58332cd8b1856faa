package transfer

import (
	"errors"
	"time"
)

// A flight reserves its space in the spool before content arrives, which may take hours under a budget. If a flight of
// a higher priority then finds no space, those that have received nothing release theirs, and try again a little later.
// Their holders do not notice that.

// errYielded ends an attempt whose space a flight of a higher priority needs.
var errYielded = errors.New("other content needs the spool first")

// yieldPause is how long a flight leaves the space to others.
const yieldPause = 2 * time.Second

// askForSpace makes the flights of lower priorities yield. That includes those that wait for a slot, since they would
// take the space next. It reports whether others of them are under way, and will release their space at their end.
func (fl *flight) askForSpace() (moreLater bool) {
	var lower []*flight
	for _, other := range fl.fetcher.allFlights() {
		if r := other.currentRank.Load(); r == nil || r.class() >= fl.rank().class() {
			continue
		}
		if other.have.Load() > 0 {
			moreLater = moreLater || other.bytesLeft() > 0
			continue
		}
		lower = append(lower, other)
		select {
		case other.yieldRequest <- struct{}{}:
		default:
		}
	}
	for _, other := range lower {
		other.mu.Lock()
		if other.cancelDownload != nil {
			other.cancelDownload(errRerouted)
		}
		other.mu.Unlock()
	}
	return moreLater
}

// shouldYield reports whether the flight was asked to yield, and still can. No stream of it may run.
func (fl *flight) shouldYield() bool {
	select {
	case <-fl.yieldRequest:
		return !fl.hasStarted()
	default:
		return false
	}
}

func (fl *flight) hasStarted() bool {
	select {
	case <-fl.started:
		return true
	default:
		return false
	}
}
