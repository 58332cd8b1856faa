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
	if now.Sub(f.updatedAt).Abs() < observeInterval {
		return
	}
	isFirstUpdate := f.updatedAt.IsZero()
	f.updatedAt = now

	freezes := map[string]string{}
	overrides := map[string]string{}
	for _, g := range groups() {
		freeze := g.GetFreeze()
		group := g.GetGroup()
		if override := g.GetRateOverride(); override.GetUntil().AsTime().After(now) {
			overrides[group] = budgets.DescribeOverride(override)
			if overrides[group] != f.overrides[group] {
				events.Normal("GroupRateOverridden", "", group+": "+overrides[group])
			}
		}

		if group == ownGroup || !freeze.GetUntil().AsTime().After(now) {
			continue
		}
		text := fmt.Sprintf("%s is frozen until %s by %s: %s", group,
			freeze.GetUntil().AsTime().UTC().Format(time.RFC3339), freeze.GetBy(), freeze.GetReason())
		freezes[group] = text
		isOld := now.Sub(freeze.GetSince().AsTime()) > reportedFreezeAge
		reportedByPreviousLeader := isFirstUpdate && isOld
		if f.freezes[group] != text && !reportedByPreviousLeader {
			events.Warning("GroupFrozen", "", text)
		}
	}

	for _, group := range slices.Sorted(maps.Keys(f.freezes)) {
		if freezes[group] == "" {
			events.Normal("GroupThawed", "", group+" is no longer frozen: its tags change again")
		}
	}

	f.freezes = freezes
	f.overrides = overrides
}
