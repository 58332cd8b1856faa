package reconcile

import (
	"time"
)

// freshWait is how long a fresh push waits at most for older fresh pushes.
const freshWait = 10 * time.Second

// Order has the facts that decide whether a tag, whose content has arrived at the site, must wait for older
// tags. Retention rules of registries keep the images that were pushed last, so a site puts the tags of a
// repository oldest first.
type Order struct {
	// Behind means that an older tag of the repository is still being delivered, or may be.
	Behind bool
	// Urgent means that the image is marked as urgent.
	Urgent bool
	// Fresh means that the tag was pushed while the site was following the catalog, so it is not part of a
	// backlog. OldestFresh is the same for the oldest tag that is still being delivered.
	Fresh, OldestFresh bool
	// Pending is how long the site has had the record.
	Pending time.Duration
}

// Waits reports whether the tag must wait for older tags, and for how long at most. If maxWait is 0, it waits
// until they are put. An urgent image never waits. A fresh push waits only briefly for other fresh pushes, and
// not at all for a backlog.
func (o Order) Waits() (waits bool, maxWait time.Duration) {
	if !o.Behind || o.Urgent {
		return false, 0
	}
	if !o.Fresh {
		return true, 0
	}
	if !o.OldestFresh || o.Pending >= freshWait {
		return false, 0
	}
	return true, freshWait - o.Pending
}

// Successor describes what replaces an image while that image is being delivered: a new record of its ref, or
// the newer images that subscribe.keep prefers.
type Successor struct {
	// SameImage means that the successor makes the tag point to the same image as the record that is being
	// delivered.
	SameImage bool
	// Ahead means that the delivery only fetches an image, and does not move the tag yet. StillNeeded means
	// that the new record needs that image, too.
	Ahead, StillNeeded bool
	// Outranks means that the new record is urgent, or has a higher priority than the delivery.
	Outranks bool
	// NoNewImage means that the successor needs no content to be fetched: it is a deletion, a rollback, a wave
	// of a rollout, or an image that the site already has.
	NoNewImage bool
	// Sooner means that the successor has fewer bytes left to fetch than the delivery.
	Sooner bool
}

// Interrupts reports whether the delivery must end. A delivery continues as long as it is the quickest way to
// a newer image than the site has. Otherwise, a slow site would never complete any image while pushes keep
// coming.
func (s Successor) Interrupts() bool {
	if s.SameImage {
		return s.Ahead && !s.StillNeeded
	}
	return s.Ahead || s.Outranks || s.NoNewImage || s.Sooner
}
