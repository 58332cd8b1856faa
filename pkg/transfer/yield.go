package transfer

import (
	"errors"
	"time"
)

// A flight reserves its space in the spool before its content arrives, which may take hours under a budget. A
// flight of a higher priority may then find no space. In that case the flights of lower priorities that have
// received nothing yield: they release their space, and try again a little later. The callers that wait for
// them see no error.

// errYielded ends an attempt whose space a flight of a higher priority needs.
var errYielded = errors.New("other content needs the spool first")

// yieldPause is how long a flight that has yielded leaves the space to other flights.
const yieldPause = 2 * time.Second

// askForSpace asks the flights of lower priorities that have received nothing to yield. That includes flights
// that are still queued, since they would take the space next. It reports whether other flights of lower
// priorities have received a part of their blobs. Those do not yield, but will free their space when they end.
func (fl *flight) askForSpace() (othersWillFreeSpace bool) {
	var askedFlights []*flight
	for _, other := range fl.fetcher.allFlights() {
		if !fl.outranks(other) {
			continue
		}
		switch {
		case other.arrivedBytes.Load() <= 0:
			askedFlights = append(askedFlights, other)
			other.requestYield()
		case other.bytesLeft() > 0:
			othersWillFreeSpace = true
		}
	}

	for _, other := range askedFlights {
		other.interruptDownload()
	}
	return othersWillFreeSpace
}

// outranks reports whether fl has a higher class of priority than other. It is false while other has no rank yet.
func (fl *flight) outranks(other *flight) bool {
	otherRank := other.currentRank.Load()
	return otherRank != nil && otherRank.class() < fl.rank().class()
}

// requestYield leaves a request to yield for the flight, which takeYieldRequest consumes.
func (fl *flight) requestYield() {
	select {
	case fl.yieldRequest <- struct{}{}:
	default: // the flight has been asked already
	}
}

// interruptDownload ends the flight's current download, if there is one, so that the flight notices a request to
// yield. With errRerouted, that does not count as a failure of the source.
func (fl *flight) interruptDownload() {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	if fl.cancelDownload != nil {
		fl.cancelDownload(errRerouted)
	}
}

// takeYieldRequest consumes the request to yield, if there is one. It reports whether the flight must yield: it
// was asked to, and has received nothing. It must be called while no stream of the flight runs.
func (fl *flight) takeYieldRequest() (mustYield bool) {
	select {
	case <-fl.yieldRequest:
		return !fl.hasStarted()
	default:
		return false
	}
}

// hasStarted reports whether content has begun to arrive.
func (fl *flight) hasStarted() bool {
	select {
	case <-fl.started:
		return true
	default:
		return false
	}
}
