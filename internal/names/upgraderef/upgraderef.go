// Package upgraderef names the ref whose record says which build of fanout each group runs.
// internal/upgrade/DESIGN.md has the model.
package upgraderef

import (
	"slices"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

const (
	// Repository has the builds of fanout. Below headquarters, agents keep them on their own disks, and put
	// nothing of it into their registries.
	Repository = "fanout/upgrade"
	// Tag is the tag of the ref. Only rollouts change it.
	Tag = "live"

	// FinalAfter is the time from the success of a rollout of the ref until its upgrade is final.
	FinalAfter = 7 * 24 * time.Hour
)

// Is reports whether a repository and a tag are the ref.
func Is(repository, tag string) bool { return repository == Repository && tag == Tag }

// InRollout reports whether a rollout moves the ref, and so is an upgrade. Such a rollout has one item.
func InRollout(r *catalogv1.Rollout) bool {
	return slices.ContainsFunc(r.GetItems(), func(it *catalogv1.RolloutItem) bool {
		return Is(it.GetRepository(), it.GetTag())
	})
}
