package overview

import (
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// This file finds the rollouts that a row of the board shows.

// groupRollout is a rollout that concerns a group, with the version that it brings. adminv1.BoardEntry has the details.
type groupRollout struct{ id, version, phase string }

// rolloutFinder returns the rollout to show at a group that should serve the version want, if there is one.
type rolloutFinder func(group, want string) groupRollout

// findRollouts returns the rolloutFinder for the application.
func (b *rowBuilder) findRollouts() rolloutFinder {
	if !b.Config.Headquarters() {
		return b.findRegionalRollout()
	}

	unfinished := map[string]groupRollout{}
	for _, r := range slices.Backward(b.activeRollouts()) {
		b.addUnfinished(unfinished, r)
	}

	stopped := b.stoppedRollout()
	return func(group, want string) groupRollout {
		if rollout, ok := unfinished[group]; ok {
			return rollout
		}
		if want != "" && want == stopped.version {
			return stopped
		}
		return groupRollout{}
	}
}

// activeRollouts returns the rollouts that control the refs of the application, that of its newest version first.
func (b *rowBuilder) activeRollouts() (active []*catalogv1.Rollout) {
	for i, v := range b.app.versions {
		for _, image := range v.images {
			r := b.snap.ActiveRollout(image.ref)
			if r == nil || slices.Contains(active, r) {
				continue
			}

			// A ref that has left a product may have rollouts of its own.
			hasLeftProduct := b.app.isProduct() && i > 0 && r.GetRelease().GetName() != b.app.name
			if !hasLeftProduct {
				active = append(active, r)
			}
		}
	}
	return active
}

// addUnfinished sets r as the rollout of each group at which it has not finished.
func (b *rowBuilder) addUnfinished(byGroup map[string]groupRollout, r *catalogv1.Rollout) {
	rollout := groupRollout{id: r.GetId(), phase: r.GetPhase()}
	isRollback := catalog.UndoneOf(r) != nil
	if !isRollback {
		rollout.version = b.versionOfRollout(r)
	}

	for _, g := range r.GetGroups() {
		hasFinished := g.GetPhase() == catalog.GroupSucceeded || g.GetPhase() == catalog.GroupSkipped
		if isRollback {
			hasFinished = g.GetPhase() == catalog.GroupRolledBack || g.GetReleased() == nil
		}
		if !hasFinished {
			byGroup[g.GetGroup()] = rollout
		}
	}
}

// stoppedRollout returns the last rollout of the application if that has failed or was aborted. The groups that it
// has reached keep its version until somebody rolls it back.
func (b *rowBuilder) stoppedRollout() groupRollout {
	for _, image := range b.app.versions[0].images {
		r := b.snap.Rollout(lastPromotion(b.records[image.ref]).GetRollout())
		if r.GetPhase() == catalog.RolloutFailed || r.GetPhase() == catalog.RolloutAborted {
			return groupRollout{id: r.GetId(), version: b.versionOfRollout(r), phase: r.GetPhase()}
		}
	}
	return groupRollout{}
}

// versionOfRollout returns the name of the version that a rollout brings for the application.
func (b *rowBuilder) versionOfRollout(r *catalogv1.Rollout) string {
	if b.app.isProduct() && r.GetRelease() != nil {
		return r.GetRelease().GetVersion()
	}
	for _, item := range r.GetItems() {
		if b.records[catalog.Ref{Repository: item.GetRepository(), Tag: item.GetTag()}] != nil {
			return b.app.nameOf(item.GetTarget().GetDigest())
		}
	}
	return ""
}

// findRegionalRollout is findRollouts below headquarters. There, only the release in a record shows a rollout, but not
// whether it goes on. A release without a group of this region may as well have been rolled back, so it does not count.
func (b *rowBuilder) findRegionalRollout() rolloutFinder {
	newest := b.app.versions[0]
	release := lastPromotion(b.records[newest.images[0].ref])

	return func(group, _ string) groupRollout {
		if len(release.GetGroups()) == 0 || slices.Contains(release.GetGroups(), group) {
			return groupRollout{}
		}
		return groupRollout{id: release.GetRollout(), version: newest.name}
	}
}
