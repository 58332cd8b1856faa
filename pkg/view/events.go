package view

import (
	"maps"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// Reasons of events that belong to one request, so no agent stores them.
const (
	// NotAsked means that events are missing because an agent could not be asked.
	NotAsked = "NotAsked"
	// NotKnown means that the ref doesn't exist yet.
	NotKnown = "NotKnown"
)

// isStoredEvent reports whether an agent stores an event, and sends it again to later requests.
func isStoredEvent(ev *adminv1.EventsResponse) bool {
	return ev.GetReason() != NotAsked && ev.GetReason() != NotKnown
}

// EventCursor is a position in the events of each site, to continue after a lost connection. It uses the
// numbers that agents give to their events, or the times if an older agent sends no numbers, because clocks
// can be set back. The zero value is the start. An EventCursor is not safe for concurrent use.
type EventCursor struct {
	lastBySite map[string]eventPosition
}

// eventPosition is the last event of a site.
type eventPosition struct {
	run    string
	number uint64
	at     time.Time
}

// Before reports whether the cursor is before an event. That is always true for events that no agent stores.
func (c *EventCursor) Before(ev *adminv1.EventsResponse) bool {
	last, ok := c.lastBySite[ev.GetSite()]
	switch {
	case !isStoredEvent(ev), !ok:
		return true
	case ev.GetRun() != last.run:
		return true // the agent restarted and has no older events
	case ev.GetRun() != "":
		return ev.GetNumber() > last.number
	}
	return ev.GetTime().AsTime().After(last.at)
}

// Note moves the cursor to an event.
func (c *EventCursor) Note(ev *adminv1.EventsResponse) {
	if !isStoredEvent(ev) || !c.Before(ev) {
		return
	}
	if c.lastBySite == nil {
		c.lastBySite = map[string]eventPosition{}
	}
	c.lastBySite[ev.GetSite()] = eventPosition{ev.GetRun(), ev.GetNumber(), ev.GetTime().AsTime()}
}

// Clone returns a copy.
func (c *EventCursor) Clone() EventCursor { return EventCursor{maps.Clone(c.lastBySite)} }
