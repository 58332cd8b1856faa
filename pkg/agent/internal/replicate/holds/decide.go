// Package holds prevents a registry from cleaning up images that its site still needs. The stage of an image
// (refs.Table.Stage) determines whether it is needed.
//
// A hold is an extra tag that protects an image from garbage collection. It is either in the image's own
// repository, or it is private: then it is in registry.HeldRepository, together with a copy of the image. A
// delivery puts the holds that it needs before it changes a tag. This package does the rest:
//
//   - Reconciler compares each hold with the stage of its image, and carries out the action that decide returns.
//   - Collection lists what the embedded registry must keep, so that this registry needs fewer holds.
//   - Dates keeps the push times of images in order, for Harbor's retention rules.
package holds

import (
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
)

// hold identifies the hold of an image in one location.
type hold struct {
	repo, digest string
	private      bool
}

// tagStatus is the result of looking for the tag of a hold in the registry's list of tags.
type tagStatus int

const (
	tagUnchecked tagStatus = iota // no list was read
	tagMissing                    // the list lacks it
	tagSeen                       // the list has it
	tagSeenAgain                  // an earlier pass has seen it, too, so the catalog is newer than the hold
)

// holdFacts contains everything on which the decision about a hold depends: what exists, and what is needed.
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

// action is the result of the decision about a hold.
type action int

const (
	actionKeep action = iota
	actionPut
	actionMove // into registry.HeldRepository
	actionCopy // like move, but it also stays where it is
	actionRelease
	actionAdopt
)

// decide returns the action for a hold. In case of doubt, the hold is kept.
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

		// In the remaining cases, the registry has a hold that the store has not recorded.
	case f.needed && f.private:
		return actionAdopt
	case f.tagStatus == tagSeenAgain && !f.othersMayNeed && (!f.needed || f.replaced):
		return actionRelease
	}
	return actionKeep
}
