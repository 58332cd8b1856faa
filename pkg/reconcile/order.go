package reconcile

import (
	"time"
)

// freshWait is how long a fresh push waits for other fresh pushes.
const freshWait = 10 * time.Second

// Order describes a tag whose content is at the site. Retention rules keep what was pushed last, so a site puts the tags of
// a repository oldest first.
type Order struct {
	// Behind means that an older tag of the repository is on its way, or may be.
	Behind bool
	Urgent bool
	// Fresh means that the tag was pushed while the site followed the catalog. OldestFresh says that of the oldest tag that
	// is on its way.
	Fresh, OldestFresh bool
	// Pending is how long the site has known the record.
	Pending time.Duration
}

// Waits reports whether the tag waits for older ones, and for how long at most; 0: until they are put. A fresh push does
// not wait for a backlog.
func (o Order) Waits() (waits bool, maxWait time.Duration) {
	switch {
	case !o.Behind, o.Urgent, o.Fresh && (!o.OldestFresh || o.Pending >= freshWait):
		return false, 0
	case o.Fresh:
		return true, freshWait - o.Pending
	}
	return true, 0
}

// Successor describes what replaces an image while that is being delivered: a new record of its ref, or the newer images
// that subscribe.keep prefers.
type Successor struct {
	// SameImage means that both make the tag show the same image.
	SameImage bool
	// Ahead means that the delivery only fetches an image ahead of the tag. StillNeeded means that the new record has it.
	Ahead, StillNeeded bool
	// Outranks means that the new record is urgent, or has a higher priority.
	Outranks bool
	// NoNewImage means a deletion, a rollback, a wave, or an image that the site has.
	NoNewImage bool
	// Sooner means that it lacks fewer bytes than the delivery still has to fetch.
	Sooner bool
}

// Interrupts reports whether the delivery must end. It continues while it is the quickest way to a newer image than the site
// has. Under steady pushes a slow site would otherwise never show anything.
func (s Successor) Interrupts() bool {
	if s.SameImage {
		return s.Ahead && !s.StillNeeded
	}
	return s.Ahead || s.Outranks || s.NoNewImage || s.Sooner
}
