package sim

import (
	"maps"
	"slices"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// rollout is the handle by which one client steers a rollout.
type rollout struct {
	*sim
	*rolloutState
}

// steeredBy returns the handle of another client, whose waits end when that client is interrupted.
func (x *rollout) steeredBy(client *sim) *rollout { return &rollout{client, x.rolloutState} }

func (x *rollout) isSame(other *rollout) bool { return x.rolloutState == other.rolloutState }

// rolloutState is the order to promote some images, and what has become of it. sim.mu guards its fields.
type rolloutState struct {
	id    string
	items []*item
	// canary gets the images together with headquarters, and the other groups wait for an approval or a trial. It is nil
	// if no group waits.
	canary            *group
	trial             *trial
	approved, resumed bool
	// supersedes and rollsOthersBack say what it does to a rollout that has one of its tags.
	supersedes, rollsOthersBack bool

	// state is what headquarters' catalog has; nil until the rollout has started.
	state *catalogv1.Rollout
	// tried is when each group last entered a phase other than failed, by its path.
	tried map[string]time.Time
	// commands is the number of commands for it that are under way.
	commands int
	// mayGoBack and mayAbort are set once somebody has ordered that.
	mayGoBack, mayAbort bool
	// overlapped is set if something else was ordered for one of its tags while it was active.
	overlapped bool
	// The promotion was ordered, the rollout started and the rollback began at these times.
	ordered, started, wentBack time.Time
}

// item is one tag of a rollout.
type item struct {
	img            *image
	source, target *ref
	// before has what each group showed when it got the image.
	before map[*group]string
}

func (x *rollout) isActive() bool { return x.commands > 0 || x.state != nil && !catalog.Ended(x.state) }

func (x *rollout) itemOf(f *ref) *item {
	return x.items[slices.IndexFunc(x.items, func(it *item) bool { return it.target == f })]
}

// moves reports whether the rollout has started, and has not left a tag out as unchanged.
func (x *rollout) moves(f *ref) bool { return x.storedItem(f) != nil }

// controls reports whether the rollout moves a tag, and no later one has taken that over.
func (x *rollout) controls(f *ref) bool { return x.moves(f) && x.storedItem(f).GetSupersededBy() == "" }

func (x *rollout) storedItem(f *ref) *catalogv1.RolloutItem {
	for _, it := range x.state.GetItems() {
		if it.GetRepository() == f.repo && it.GetTag() == f.tag {
			return it
		}
	}
	return nil
}

// explains reports whether the rollout gives a group the next value of a tag. It is called before observe.
func (x *rollout) explains(f *ref, g *group, digest string) bool {
	it, next := x.itemOf(f), x.catalog.Rollout(x.id)
	before, wasGiven := it.before[g]
	if next == nil {
		return false
	}
	if catalog.UndoneOf(next) != nil {
		if !x.mayGoBack || x.state.GetPhase() == catalog.RolloutRolledBack || f.last(g) != it.img.top.Digest {
			return false
		}
		if wasGiven && digest == before {
			return true
		}
		return x.excused(rollbackOverlaps, x.isEntangled() && slices.Contains(f.values[g], digest))
	}
	if digest != it.img.top.Digest || wasGiven || x.state.GetPhase() == catalog.RolloutAborted {
		return false
	}
	if isStopped(x.state) && isStopped(next) {
		x.violated("fails closed: %s gets %s from rollout %s, which is %s", g.path, it.img, x.id, next.GetPhase())
	}
	waits := x.canary != nil && g != x.canary && g.parent != nil
	if waits && x.trial != nil && !x.hasPassed(x.trial) {
		x.violated("stops at the canary: %s gets %s, which %s at %s", g.path, it.img, x.trial.what, x.canary.path)
	}
	if waits && x.trial == nil && !x.approved {
		return false
	}
	it.before[g] = f.last(g)
	return true
}

// isStopped reports whether a rollout may start no further group.
func isStopped(r *catalogv1.Rollout) bool {
	return slices.Contains([]string{catalog.RolloutPaused, catalog.RolloutAborted, catalog.RolloutFailed}, r.GetPhase())
}

// isEntangled reports whether the result of the rollout depends on other orders.
func (x *rollout) isEntangled() bool { return x.overlapped || len(x.repetitions()) > 0 }

// repetitions returns the other rollouts that bring one of its images to the same tag. They may go back together.
func (x *rollout) repetitions() (list []*rollout) {
	for _, it := range x.items {
		repeats := func(other *rollout) bool { return !x.isSame(other) && other.itemOf(it.target).img == it.img }
		list = append(list, filter(it.target.rollouts, repeats)...)
	}
	return list
}

// observe checks what the catalog says about the rollout. next is nil if it has nothing.
func (x *rollout) observe(next *catalogv1.Rollout) {
	was := x.state
	if next == nil || was != nil && next.GetVersion() == was.GetVersion() {
		return
	}
	x.state = next
	if was == nil {
		x.started = time.Now()
	}
	if x.wentBack.IsZero() && catalog.UndoneOf(next) != nil {
		x.wentBack = time.Now()
	}
	phases := map[string]string{}
	for _, g := range was.GetGroups() {
		phases[g.GetGroup()] = g.GetPhase()
	}
	for _, g := range next.GetGroups() {
		if g.GetPhase() != phases[g.GetGroup()] {
			x.note("rollout %s: %s is %s (%s)", x.id, g.GetGroup(), g.GetPhase(), g.GetReason())
			x.checkGroup(g)
			if g.GetPhase() != catalog.GroupFailed {
				x.tried[g.GetGroup()] = time.Now()
			} else {
				x.checkFalseAlarm(g)
			}
		}
	}
	if next.GetPhase() != was.GetPhase() {
		x.say("rollout %s is %s (%s)", x.id, next.GetPhase(), next.GetReason())
		x.checkPhase()
	}
	for _, it := range x.items {
		f := it.target
		channelStarts := was == nil && !f.isVersion()
		justSucceeded := next.GetPhase() == catalog.RolloutSucceeded && !catalog.Ended(was)
		becomesLive := channelStarts || justSucceeded
		if justSucceeded && x.controls(f) {
			f.ownChoices = nil
		}
		if becomesLive && x.moves(f) && f.liveFrom == 0 {
			f.liveFrom = f.record.GetRevision()
		}
	}
}

// checkGroup checks the registries of a group that has just entered a phase.
func (x *rollout) checkGroup(stored *catalogv1.RolloutGroup) {
	g := x.group(stored.GetGroup())
	for _, it := range x.items {
		f, digest := it.target, it.img.top.Digest
		if !x.controls(f) {
			continue
		}
		for _, t := range withRegistry(g.sites) {
			switch stored.GetPhase() {
			case catalog.GroupSucceeded:
				if !slices.Contains(f.shown[t], digest) && t.mustShow(f) && !t.mayNotKnow(f) {
					x.violated("explained: rollout %s has succeeded at %s, which never showed %s as %s", x.id, t.name, f, short(digest))
				}
			case catalog.GroupRolledBack:
				if stored.GetAttempts() > 0 && !f.wantedSince(g, digest, x.wentBack) {
					t.checkWithdrawn("the rollback of "+x.id, f, it.img)
				}
			}
		}
	}
}

// checkPhase checks the phase that the rollout has just entered.
func (x *rollout) checkPhase() {
	switch phase := x.state.GetPhase(); phase {
	case catalog.RolloutAwaitingApproval:
		x.checkCanary()
	case catalog.RolloutSucceeded:
		x.checkReleased()
	case catalog.RolloutPaused:
		x.checkPause()
	case catalog.RolloutRolledBack:
		x.checkRolledBack()
	case catalog.RolloutAborted, catalog.RolloutFailed:
		x.reach(rolloutSuperseded)
		if !x.mayAbort {
			x.violated("explained: rollout %s is %s without an order: %s", x.id, phase, x.state.GetReason())
		}
	}
}

// checkCanary checks that the first wave has not skipped its canary by default.
func (x *rollout) checkCanary() {
	isTested := func(it *item) bool {
		return x.controls(it.target) && !isSecret(it.img.repo)
	}
	if !x.state.GetPlan().GetWaves()[0].GetNeedsCanary() || !slices.ContainsFunc(x.items, isTested) {
		return
	}
	for _, t := range withRegistry(x.sites[len(x.hq().sites):]) {
		lacks := func(it *item) bool {
			return !slices.Contains(it.target.shown[t], it.img.top.Digest) && x.moves(it.target)
		}
		if !slices.ContainsFunc(x.items, lacks) { // it may also have tested the images by an earlier order
			return
		}
	}
	for _, g := range x.state.GetGroups() {
		if g.GetGroup() == x.canary.path && len(g.GetReceipts()) == 0 && g.GetPhase() != catalog.GroupFailed {
			x.violated("fails closed: rollout %s has passed %s, which is %s", x.id, x.canary.path, g.GetPhase())
		}
	}
}

// checkReleased checks that a promotion that has succeeded has given its images to all groups that subscribe to them.
func (x *rollout) checkReleased() {
	for _, it := range x.items {
		if x.moves(it.target) && !x.controls(it.target) {
			continue
		}
		for _, g := range x.groups {
			lacks := g.demands(it.img.repo) && !it.target.wantedSince(g, it.img.top.Digest, x.ordered)
			isGroup := func(failed *catalogv1.RolloutGroup) bool { return failed.GetGroup() == g.path }
			if lacks && !x.excused(failureAccepted, x.resumed && slices.ContainsFunc(x.failedGroups(), isGroup)) {
				x.violated("explained: rollout %s has succeeded, but %s has not got %s", x.id, g.path, it.img)
			}
		}
	}
}

// checkPause checks that a fault or an action explains each failure that has paused the rollout.
func (x *rollout) checkPause() {
	failed := x.failedGroups()
	if len(failed) == 0 && !x.excused(pauseByAction, x.mayAbort) { // it waits for a fix that has gone back
		x.violated("explained: rollout %s has paused without a failure: %s", x.id, x.state.GetReason())
	}
	for _, stored := range failed {
		g := x.group(stored.GetGroup())
		pushedOver := g.parent == nil && x.overlapped
		hasFault := g.pathImpairedSince(x.tried[g.path]) || x.hasLostImage()
		if !x.excused(pauseByAction, pushedOver) && !x.excused(pauseByFault, hasFault) {
			x.violated("explained: %s has failed in rollout %s without a fault: %s", g.path, x.id, stored.GetReason())
		}
	}
}

// hasLostImage reports whether an image that the rollout gives, or returns to, was lost with headquarters.
func (x *rollout) hasLostImage() bool {
	isLost := func(digest string) bool { return digest != "" && x.isNowhere(digest) }
	return x.restored && slices.ContainsFunc(x.items, func(it *item) bool {
		if catalog.UndoneOf(x.state) == nil {
			return isLost(it.img.top.Digest)
		}
		return slices.ContainsFunc(slices.Concat(slices.Collect(maps.Values(it.before)), it.target.ownChoices), isLost)
	})
}

func (x *rollout) failedGroups() []*catalogv1.RolloutGroup {
	return filter(x.state.GetGroups(), func(g *catalogv1.RolloutGroup) bool { return g.GetPhase() == catalog.GroupFailed })
}

// checkRolledBack checks that the rollback was ordered, has taken its images back, and has left no group behind
// without a cause.
func (x *rollout) checkRolledBack() {
	if !x.mayGoBack {
		x.violated("explained: rollout %s is rolled back without an order: %s", x.id, x.state.GetReason())
	}
	for _, stored := range x.state.GetGroups() {
		g := x.group(stored.GetGroup())
		for _, it := range x.items {
			_, wasGiven := it.before[g]
			stays := wasGiven && x.controls(it.target) && it.target.last(g) == it.img.top.Digest
			if stays && !x.excused(rollbackOverlaps, x.isEntangled()) {
				x.violated("explained: rollout %s is rolled back, but %s keeps %s", x.id, g.path, it.img)
			}
		}

		isDropped := func(it *item) bool { return g.mayHaveDropped(it.img.repo, x.wentBack) }
		switch {
		case !catalog.LeftBehind(x.state, stored):
		case x.excused(leftoverTag, slices.ContainsFunc(x.items, isDropped) || x.isForgottenAt(g)):
		case x.excused(notBackByAction, g.parent == nil && x.overlapped):
		case x.excused(notBackBeforeFix, x.mayAbort && x.state.GetSupersededBy() != ""):
		case x.excused(notBackByFault, g.pathImpairedSince(x.wentBack) || g.frozenSince(x.wentBack) || x.hasLostImage()):
		default:
			x.violated("explained: the rollback of %s has missed %s without a fault: %s", x.id, g.path, stored.GetReason())
		}
	}
}
