package view

import (
	"maps"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// These are the reasons of events that an agent creates only for one request, and does not store.
const (
	// NotAsked means that events are missing because an agent could not be asked.
	NotAsked = "NotAsked"
	// NotKnown means that the ref doesn't exist yet.
	NotKnown = "NotKnown"
)

// isStoredEvent reports whether an agent stores the event, and so sends it again in answer to later requests.
func isStoredEvent(ev *adminv1.EventsResponse) bool {
	return ev.GetReason() != NotAsked && ev.GetReason() != NotKnown
}

// EventCursor is a position in the events of each site. It lets a client continue after a lost connection
// without repeating events.
//
// The cursor compares the numbers that agents give to their events, because clocks can be set back. It
// compares times only if an older agent sends no numbers.
//
// The zero value is before all events. An EventCursor is not safe for concurrent use.
type EventCursor struct {
	lastBySite map[string]eventPosition
}

// eventPosition identifies the last event of a site that a cursor has passed.
type eventPosition struct {
	// run identifies one run of the site's agent, from start to exit. It is empty if the agent is too old to number
	// its events.
	run    string
	number uint64
	at     time.Time
}

// Before reports whether the cursor is before an event, which means that the event is new. That is always true
// for events that no agent stores.
func (c *EventCursor) Before(ev *adminv1.EventsResponse) bool {
	last, ok := c.lastBySite[ev.GetSite()]
	switch {
	case !isStoredEvent(ev), !ok:
		return true
	case ev.GetRun() != last.run:
		// The agent has restarted and lost its earlier events, so this event is new.
		return true
	case ev.GetRun() != "":
		return ev.GetNumber() > last.number
	}

	// An older agent sends no numbers, so compare the times.
	return ev.GetTime().AsTime().After(last.at)
}

// Note moves the cursor forward to an event. It ignores events that the cursor has passed, and events that no
// agent stores.
func (c *EventCursor) Note(ev *adminv1.EventsResponse) {
	if !isStoredEvent(ev) || !c.Before(ev) {
		return
	}

	if c.lastBySite == nil {
		c.lastBySite = map[string]eventPosition{}
	}
	c.lastBySite[ev.GetSite()] = eventPosition{run: ev.GetRun(), number: ev.GetNumber(), at: ev.GetTime().AsTime()}
}

// Clone returns a copy that moves independently of c.
func (c *EventCursor) Clone() EventCursor { return EventCursor{maps.Clone(c.lastBySite)} }
