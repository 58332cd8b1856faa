package reconcile

import (
	"time"
)

// freshWait is how long a fresh push waits at most for older fresh pushes.
const freshWait = 10 * time.Second

// Order has the facts that decide whether a tag, whose content has arrived at the site, must wait for older
// tags. Retention rules of registries keep the images that were pushed last, so a site puts the tags of a
// repository oldest first. For example, app:2 waits for app:1, even if its content has arrived first.
//
// A "fresh push" is a new image that was published while the site was following the catalog. All other images
// are the site's backlog.
type Order struct {
	// Behind means that an older tag of the repository is still being delivered, or may be.
	Behind bool
	// Urgent means that the image is marked as urgent.
	Urgent bool
	// Fresh means that this tag is a fresh push. OldestFresh means the same for the oldest tag of the repository
	// that is still being delivered.
	Fresh, OldestFresh bool
	// Pending is how long ago the site received this tag's record.
	Pending time.Duration
}

// Waits reports whether the tag must wait for older tags, and for how long at most. If waits is true and
// maxWait is 0, the tag waits without a limit, until the older tags are put. An urgent image never waits. A
// fresh push waits only briefly for other fresh pushes, and not at all for a backlog.
func (o Order) Waits() (waits bool, maxWait time.Duration) {
	if !o.Behind || o.Urgent {
		return false, 0
	}
	if !o.Fresh {
		// A tag of the backlog waits without a limit.
		return true, 0
	}
	if !o.OldestFresh || o.Pending >= freshWait {
		// This fresh push is behind the backlog, or has waited long enough.
		return false, 0
	}
	return true, freshWait - o.Pending
}

// Successor describes what replaces an image while that image is being delivered. That is a new record of the
// same ref, or newer tags that take its place because the setting subscribe.keep limits the number of tags.
//
// For example, app:latest is pushed again while a site is still fetching the earlier push. Interrupts decides
// whether the site finishes that delivery first.
type Successor struct {
	// SameImage means that the successor makes the tag point to the same image as the record that is being
	// delivered.
	SameImage bool
	// Ahead means that the running delivery only prefetches an image, and does not move the tag. StillNeeded
	// means that the new record still needs the image that the delivery is fetching.
	Ahead, StillNeeded bool
	// Outranks means that the new record is urgent, or has a higher priority than the delivery.
	Outranks bool
	// NoNewImage means that the successor needs no content to be fetched: it is a deletion, a rollback, a wave
	// of a rollout, or an image that the site already has.
	NoNewImage bool
	// Sooner means that the successor has fewer bytes left to fetch than the delivery.
	Sooner bool
}

// Interrupts reports whether the running delivery must end.
func (s Successor) Interrupts() bool {
	if s.Ahead {
		// A prefetch continues only while the record is for the same image, and still needs what it fetches.
		return !s.SameImage || !s.StillNeeded
	}
	if s.SameImage {
		return false
	}
	// The delivery gives way only to a successor that is more important or quicker. If every push interrupted
	// it, a slow site would complete no image while pushes keep coming.
	return s.Outranks || s.NoNewImage || s.Sooner
}
