// Package holds keeps a registry from cleaning up what its site still needs. refs.Table.Stage says what that is.
//
// A hold is a tag that keeps an image from garbage collection. A delivery puts the holds that it needs before it changes
// a tag. The Reconciler does all else: it compares each hold with the stage of its image, and does what decide says.
// The embedded registry needs fewer holds, since it asks a Collection. Dates keeps images in order for retention rules.
package holds

import (
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
)

// hold names the hold of an image in one location: registry.HeldRepository, or the image's own repository.
type hold struct {
	repo, digest string
	private      bool
}

// sighting is what the registry's lists say about the tag of a hold.
type sighting int

const (
	unlisted  sighting = iota // no list was read
	missing                   // the list lacks it
	seen                      // the list has it
	seenAgain                 // an earlier pass has seen it, too, so the catalog is newer than the hold
)

// facts is what is wanted and what is seen of a hold.
type facts struct {
	private bool
	state   local.HoldState
	sighting

	needed         bool // the stage of the image needs a hold
	belongsPrivate bool
	lacksPrivate   bool // the image runs, and a record needs a private hold of it, too
	// The rest is about a hold that the store does not have. Harbor's replication copies holds from other registries,
	// and a restored backup brings back old ones.
	replaced bool // the image has a private hold instead
	claimed  bool // another agent may need it
}

// action is what to do about a hold.
type action int

const (
	keep action = iota
	put
	move      // into registry.HeldRepository
	duplicate // like move, but it also stays where it is
	release
	adopt
)

// decide returns what to do about a hold. In doubt it stays.
func decide(f facts) action {
	known := f.state != local.HoldAbsent
	switch {
	case known && !f.needed:
		return release
	case f.sighting == missing && f.needed && f.state != local.HoldBegun:
		return put
	case known && !f.private && f.belongsPrivate:
		return move
	case known && f.lacksPrivate:
		return duplicate
	case known, f.sighting < seen:
		return keep
	case f.needed && f.private:
		return adopt
	case f.sighting == seenAgain && !f.claimed && (!f.needed || f.replaced):
		return release
	}
	return keep
}
