// Package holds prevents a registry from cleaning up images that its site still needs. The stage of an image
// (refs.Table.Stage) is the strongest reason for which it is needed, for example that it is staged, or that a
// cluster runs it.
//
// A hold is an extra tag that protects an image from garbage collection. It is either in the image's own
// repository, or it is private: then it is in registry.HeldRepository, together with a copy of the image. To
// release a hold is to remove it. A delivery puts the holds that it needs before it changes a tag. This
// package does the rest:
//
//   - Reconciler compares each hold with the stage of its image, and carries out the action that decide returns.
//     It does that in passes over the holds.
//   - Collection lists what the embedded registry must keep, so that this registry needs fewer holds.
//   - Dates keeps the push times of images in order, for Harbor's retention rules.
package holds

import (
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
)

// hold identifies the hold of an image in one location.
type hold struct {
	repo, digest string // the image's own repository, and its digest
	private      bool   // whether the hold is in registry.HeldRepository instead of repo
}

// tagStatus is the result of looking for the tag of a hold in the registry's list of tags.
type tagStatus int

const (
	// The zero value means that no list was read.
	_ tagStatus = iota
	// tagMissing means that the list lacks the tag.
	tagMissing
	// tagSeen means that the list contains the tag.
	tagSeen
	// tagSeenAgain means that an earlier pass has seen the tag, too. This site's catalog is then newer than
	// the hold, so any record that needs the hold has arrived.
	tagSeenAgain
)

// holdFacts contains everything on which the decision about a hold depends: what exists, and what is needed.
type holdFacts struct {
	private bool // whether the hold is in registry.HeldRepository
	// state is what the store has recorded: HoldAbsent if nothing, and HoldBegun if the tag is not put yet.
	state local.HoldState
	tagStatus

	// needed is set if the stage of the image requires a hold.
	needed bool
	// belongsPrivate is set if the hold should be in registry.HeldRepository.
	belongsPrivate bool
	// needsPrivateCopy is set if a cluster runs the image, so that this hold must stay in the image's repository,
	// and a record also needs a private hold of the image.
	needsPrivateCopy bool

	// The remaining fields are only set for a hold that the store has not recorded. Such holds exist because
	// Harbor's replication copies holds from other registries, and a restored backup brings back old holds.

	// replaced is set if the image has a private hold instead.
	replaced bool
	// othersMayNeed is set if another agent may need the hold.
	othersMayNeed bool
}

// action is the result of the decision about a hold.
type action int

const (
	actionKeep    action = iota // leave the hold as it is
	actionPut                   // put its missing tag
	actionMove                  // move it into registry.HeldRepository
	actionCopy                  // copy it into registry.HeldRepository, and also keep it where it is
	actionRelease               // remove it
	actionAdopt                 // record it in the store as a hold of this site
)

// decide returns the action for a hold. In case of doubt, the hold is kept.
func decide(f holdFacts) action {
	if f.state == local.HoldAbsent {
		return decideUnrecorded(f)
	}
	return decideRecorded(f)
}

// decideRecorded returns the action for a hold that the store has recorded as this site's own.
func decideRecorded(f holdFacts) action {
	if !f.needed {
		return actionRelease
	}

	switch {
	case f.tagStatus == tagMissing && f.state != local.HoldBegun:
		// The hold has no tag, and no delivery has begun to put one.
		return actionPut
	case !f.private && f.belongsPrivate:
		// The hold is in the image's own repository, but should be private.
		return actionMove
	case f.needsPrivateCopy:
		// The image needs a hold in both repositories.
		return actionCopy
	}
	return actionKeep
}

// decideUnrecorded returns the action for a hold that the store has not recorded.
func decideUnrecorded(f holdFacts) action {
	if f.tagStatus == tagMissing && f.needed {
		return actionPut
	}

	hasTag := f.tagStatus == tagSeen || f.tagStatus == tagSeenAgain
	if !hasTag {
		return actionKeep
	}
	if f.needed && f.private {
		return actionAdopt
	}

	// The hold is released only if nobody needs it, and two passes have seen it. After only one pass, the record
	// that needs the hold may still be on its way.
	isSuperfluous := !f.needed || f.replaced
	if isSuperfluous && !f.othersMayNeed && f.tagStatus == tagSeenAgain {
		return actionRelease
	}
	return actionKeep
}
