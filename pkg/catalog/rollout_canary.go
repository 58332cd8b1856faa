package catalog

import (
	"slices"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/internal/text/storedtext"
)

// A wave in which no group got the release has tested nothing. So until a group below headquarters has the
// release, the groups of a wave are "canaries", and the wave must not skip them all. This applies to the waves
// whose plan has NeedsCanary. A wave that sets onOffline does not have it, and usually the last wave does not either.
//
// While one canary can still get the release, the wave skips the absent canaries as usual. If none can, the
// absent canaries are "awaited": the wave stays open, without a deadline, until one of them has the release or
// a person has skipped them all.
//
// A wave that awaits health needs a healthy group of its own, even if it is the last wave.

// IsCanary reports whether a group is a canary: the rollout still needs this group, or another group of its
// wave, to test the release.
func IsCanary(r *catalogv1.Rollout, g *catalogv1.RolloutGroup) bool {
	return needsCanary(r, g.GetWave()) && canTest(r, g, g.GetWave())
}

// needsCanary reports whether a wave must not end before one of its groups has the release.
func needsCanary(r *catalogv1.Rollout, wave uint32) bool {
	waveIsOver := Ended(r) || isRollingBack(r) || wave < r.GetWave()
	if waveIsOver || !r.Plan.Waves[wave].NeedsCanary {
		return false
	}

	for _, g := range r.Groups {
		if hasTestedFor(r, g, wave) {
			return false
		}
	}
	return true
}

// hasTestedFor reports whether a group has tested the release, so that the given wave needs no other canary.
func hasTestedFor(r *catalogv1.Rollout, g *catalogv1.RolloutGroup, wave uint32) bool {
	if !canTest(r, g, wave) {
		return false
	}
	if r.Plan.Waves[wave].AwaitHealthy {
		// Only a healthy group of this wave counts.
		return g.Wave == wave && isTesting(g) && g.GetRunning().GetState() == running.Healthy
	}
	// A group of any wave counts.
	return servesRelease(r, g)
}

// canTest reports whether a group can serve as a canary for a wave. Every group below headquarters can.
// Headquarters can only for a wave that has no other group.
func canTest(r *catalogv1.Rollout, g *catalogv1.RolloutGroup, wave uint32) bool {
	isAloneInWave := g.Wave == wave && len(r.Plan.Waves[wave].Groups) == 1
	return isAloneInWave || isBelowHeadquarters(g.Group)
}

func isBelowHeadquarters(group string) bool { return grouppath.Parent(group) != "" }

// servesRelease reports whether a group is known to serve the images of a rollout. There are two cases:
//
//   - The group is staged, which means that it has the content, and it served all these images before the rollout.
//     A group with NothingToStage does not count, since it is in that phase without having the content.
//   - One of its sites has confirmed the release with a receipt, and the group has not failed.
func servesRelease(r *catalogv1.Rollout, g *catalogv1.RolloutGroup) bool {
	if g.Phase == GroupStaged {
		hadImage := func(before string, it *catalogv1.RolloutItem) bool { return before == it.Target.GetDigest() }
		return !g.NothingToStage && slices.EqualFunc(g.Before, r.Items, hadImage)
	}
	return g.Phase != GroupFailed && len(g.Receipts) > 0
}

// awaitCanaries marks the groups that the open wave waits for, and reports whether there are any. These are
// the absent canaries, or else the groups that have the images but do not run them.
func (a *advancer) awaitCanaries() (mustWait bool) {
	plan := a.rollout.Plan.Waves[a.rollout.Wave]
	wave := a.rollout.Waves[a.rollout.Wave]
	needsTest := plan.NeedsCanary || wave.SoaksByGroup // SoaksByGroup is set if the wave awaits health.
	if a.machine.level < feature.Canaries || !needsTest {
		return false
	}

	awaited := a.absentCanaries()
	// The test in an earlier rollout replaces the absent canaries, unless the wave needs a healthy group of its own.
	if len(awaited) > 0 && !plan.AwaitHealthy && a.wasTestedEarlier() {
		awaited = nil
	}
	if len(awaited) == 0 {
		awaited = a.groupsNotRunningRelease()
	}

	a.markAwaited(awaited)
	return len(awaited) > 0
}

// markAwaited marks the given groups as the ones that the open wave waits for, and explains that in the
// rollout's reason. If awaited is empty, it clears the marks and the reason.
func (a *advancer) markAwaited(awaited []*catalogv1.RolloutGroup) {
	hadAwaited := false
	for g := range a.groupsOf(a.rollout.Wave) {
		hadAwaited = hadAwaited || g.Awaited
		g.Awaited = false
	}
	if len(awaited) == 0 {
		a.rollout.Reason = ""
		a.rollout.Why = nil
		return
	}
	for _, g := range awaited {
		g.Awaited = true
	}

	wasWaiting := a.rollout.Reason != ""
	if a.hasContinuousChecks() && !hadAwaited {
		wasWaiting = false // The reason was about something else, such as the bad answer of a check.
	}
	a.explainWait(awaited[0], a.whyUntested(awaited), !wasWaiting)
}

// explainWait sets the reason of a rollout that waits for groups, of which first is one. If the wait is new, it
// also adds a step to the rollout's history.
func (a *advancer) explainWait(first *catalogv1.RolloutGroup, why *storedtext.Text, isNew bool) {
	reason := storedtext.New("waits-for-canary",
		"waits because %s; to continue without that group, run: fanoutctl rollout skip %s %s",
		why, a.rollout.Id, storedtext.Group(first.Group))
	a.rollout.Reason, a.rollout.Why = a.textFields(reason, maxText)

	if isNew {
		a.addStep(a.rollout, &catalogv1.RolloutStep{
			Actor:   fanoutActor,
			Kind:    catalogv1.RolloutStep_KIND_WARNING,
			What:    storedtext.Of(a.rollout),
			Reason:  why.Text,
			Awaited: first.Group,
		})
	}
}

// whyUntested describes why none of the awaited groups tests the release. It names only the first of them.
func (a *advancer) whyUntested(awaited []*catalogv1.RolloutGroup) *storedtext.Text {
	first := awaited[0]
	why := storedtext.New("none-tested", "no group has tested the release: %s", whyAbsent(first))
	if a.rollout.Waves[a.rollout.Wave].Phase == WaveSoaking {
		why = storedtext.New("none-tests", "no group tests the release: %s", whyAbsent(first))
	}
	if more := len(awaited) - 1; more > 0 {
		why = storedtext.New("more-absent", "%s, and %s more can't test it either", why, more)
	}
	return why
}

// absentCanaries returns the canaries of the open wave that can't get the release now. It returns nil if
// another one can, or if the wave needs no canary.
func (a *advancer) absentCanaries() (absent []*catalogv1.RolloutGroup) {
	if !needsCanary(a.rollout, a.rollout.Wave) {
		return nil
	}

	for g := range a.groupsOf(a.rollout.Wave) {
		// Not every command has an observation of the groups. Without one, an awaited group counts as still away.
		stillAway := g.Awaited && a.observationOf(g) == nil
		switch {
		case !canTest(a.rollout, g, a.rollout.Wave):
			// The group is not a canary.
		case g.Phase == GroupSkipped, g.Phase == GroupFailed:
			// A person, or maxFailures, has accepted that the group is left out.
		case g.Phase == GroupSucceeded:
			// The group subscribes to none of the images, or does not run them.
		case g.Phase == GroupOffline, a.isAway(g), stillAway:
			absent = append(absent, g)
		default:
			// This canary can still test the release, so the wave need not await the absent ones.
			return nil
		}
	}
	return absent
}

// wasTestedEarlier reports whether a group below headquarters has confirmed all images of this rollout in an
// earlier rollout, and still has them. That group may be away now, and need not be in the plan of this
// rollout.
func (a *advancer) wasTestedEarlier() bool {
	for _, earlier := range a.machine.rollouts.Items() {
		isNew := func(it *catalogv1.RolloutItem) bool { return !hasImage(earlier.Items, it) }
		if earlier.Phase != RolloutSucceeded || slices.ContainsFunc(a.rollout.Items, isNew) {
			continue
		}
		for _, g := range earlier.Groups {
			if isBelowHeadquarters(g.Group) && servesRelease(earlier, g) && a.servesAllImages(g.Group) {
				return true
			}
		}
	}
	return false
}

// servesAllImages reports whether the records give a group all images of the rollout.
func (a *advancer) servesAllImages(group string) bool {
	for _, it := range a.rollout.Items {
		servedImage := ShownBy(a.mutableRecord(itemRef(it)), group)
		if servedImage != it.Target.GetDigest() {
			return false
		}
	}
	return true
}

// whyAbsent describes why a canary does not test the release.
func whyAbsent(g *catalogv1.RolloutGroup) *storedtext.Text {
	group := storedtext.Group(g.Group)
	if g.Phase == GroupSucceeded && g.Running.GetState() == running.Unused {
		return storedtext.New("is-unused", "%s does not run it", group)
	}
	// The group's blocker tells why the rollout can't change it.
	switch ObstacleOf(g) {
	case catalogv1.Obstacle_OBSTACLE_FREEZE:
		return storedtext.New("is-frozen", "%s is frozen", group)
	case catalogv1.Obstacle_OBSTACLE_SHADOW:
		return storedtext.New("is-in-shadow", "%s is in shadow mode", group)
	}
	return storedtext.New("is-offline", "%s is offline", group)
}

// hasCanaryReturned reports whether a canary that went offline after its release is back. Its failures and its
// deadline then count again. If a wave awaits health, the same applies to each of its groups that has the
// release.
func (a *advancer) hasCanaryReturned(g *catalogv1.RolloutGroup) bool {
	isBack := g.Phase == GroupOffline && !a.isAway(g) // The stored phase is offline, but the observation is not.
	if a.machine.level < feature.Canaries || !isBack {
		return false
	}
	if g.Awaited && !g.Doubted {
		return true
	}
	if !a.isInOpenWave(g) {
		return false
	}

	hasConfirmedRelease := len(g.Receipts) > 0
	mustBeHealthy := running.AwaitsHealth(a.rollout, g) && hasConfirmedRelease
	return mustBeHealthy || IsCanary(a.rollout, g)
}
