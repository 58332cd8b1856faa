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

// tagStatus is what the registry's lists say about the tag of a hold.
type tagStatus int

const (
	tagUnchecked tagStatus = iota // no list was read
	tagMissing                    // the list lacks it
	tagSeen                       // the list has it
	tagSeenAgain                  // an earlier pass has seen it, too, so the catalog is newer than the hold
)

// holdFacts is what is wanted and what is seen of a hold.
type holdFacts struct {
	private bool
	state   local.HoldState
	tagStatus

	needed           bool // the stage of the image needs a hold
	belongsPrivate   bool
	needsPrivateCopy bool // the image runs, and a record needs a private hold of it, too
	// The rest is about a hold that the store does not have. Harbor's replication copies holds from other registries,
	// and a restored backup brings back old ones.
	replaced      bool // the image has a private hold instead
	othersMayNeed bool // another agent may need it
}

// action is what to do about a hold.
type action int

const (
	actionKeep action = iota
	actionPut
	actionMove // into registry.HeldRepository
	actionCopy // like move, but it also stays where it is
	actionRelease
	actionAdopt
)

// decide returns what to do about a hold. In doubt it stays.
func decide(f holdFacts) action {
	isRecorded := f.state != local.HoldAbsent
	switch {
	case isRecorded && !f.needed:
		return actionRelease
	case f.tagStatus == tagMissing && f.needed && f.state != local.HoldBegun:
		return actionPut
	case isRecorded && !f.private && f.belongsPrivate:
		return actionMove
	case isRecorded && f.needsPrivateCopy:
		return actionCopy
	case isRecorded, f.tagStatus < tagSeen:
		return actionKeep
	case f.needed && f.private:
		return actionAdopt
	case f.tagStatus == tagSeenAgain && !f.othersMayNeed && (!f.needed || f.replaced):
		return actionRelease
	}
	return actionKeep
}
