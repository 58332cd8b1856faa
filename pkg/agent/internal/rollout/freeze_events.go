package rollout

import (
	"fmt"
	"maps"
	"slices"
	"time"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/site/budgets"
)

// freezeReporter records events when a group below headquarters is frozen or thawed, so that users who wait
// for such a group can see why. It also records an event when a group's budget is overridden.
type freezeReporter struct {
	// freezes and overrides contain the descriptions that were last reported, by group.
	freezes, overrides map[string]string
	updatedAt          time.Time
}

// reportedFreezeAge is the age from which a new leader assumes that the previous leader has reported a freeze.
const reportedFreezeAge = time.Minute

// update reports the freezes that have begun or ended, and new overrides. It does so at most once a second. At
// the first update in a term of leadership, it skips freezes that are older than reportedFreezeAge.
func (f *freezeReporter) update(
	now time.Time, ownGroup string, groups func() []*treev1.GroupHealth, events Events,
) {
	// With Abs, a clock that is set back does not stop the updates.
	if now.Sub(f.updatedAt).Abs() < observeInterval {
		return
	}
	isFirstUpdate := f.updatedAt.IsZero()
	f.updatedAt = now

	freezes := map[string]string{}
	overrides := map[string]string{}
	for _, g := range groups() {
		group := g.GetGroup()
		if isOverridden := g.GetRateOverride().GetUntil().AsTime().After(now); isOverridden {
			overrides[group] = f.reportOverride(g, events)
		}
		isFrozen := g.GetFreeze().GetUntil().AsTime().After(now)
		if isFrozen && group != ownGroup {
			freezes[group] = f.reportFreeze(g, now, isFirstUpdate, events)
		}
	}

	for _, group := range slices.Sorted(maps.Keys(f.freezes)) {
		if _, isStillFrozen := freezes[group]; !isStillFrozen {
			events.Normal("GroupThawed", "", group+" is no longer frozen: its tags change again")
		}
	}

	f.freezes = freezes
	f.overrides = overrides
}

// reportOverride returns the description of a group's override, and records an event if that is new.
func (f *freezeReporter) reportOverride(g *treev1.GroupHealth, events Events) string {
	text := budgets.DescribeOverride(g.GetRateOverride())
	if text != f.overrides[g.GetGroup()] {
		events.Normal("GroupRateOverridden", "", g.GetGroup()+": "+text)
	}
	return text
}

// reportFreeze returns the description of a group's freeze, and records an event if that is new.
func (f *freezeReporter) reportFreeze(g *treev1.GroupHealth, now time.Time, isFirstUpdate bool, events Events) string {
	freeze := g.GetFreeze()
	text := fmt.Sprintf("%s is frozen until %s by %s: %s", g.GetGroup(),
		freeze.GetUntil().AsTime().UTC().Format(time.RFC3339), freeze.GetBy(), freeze.GetReason())

	isOld := now.Sub(freeze.GetSince().AsTime()) > reportedFreezeAge
	if isFirstUpdate && isOld {
		return text // The previous leader has reported it.
	}
	if text != f.freezes[g.GetGroup()] {
		events.Warning("GroupFrozen", "", text)
	}
	return text
}
