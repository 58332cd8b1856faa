package upgrade

import (
	"slices"
	"time"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// turnPause is the time between two turns. A member that has lost its turn may have begun to stop already, and its
// leader notices that within this time.
const turnPause = 5 * time.Second

// Turns lets the members of a group switch their versions one at a time. A leader has one for its term. Nothing is
// stored: a new leader finds a member that is switching by its absence, or by its report.
type Turns struct {
	holder string
	// freeSince is when the last turn ended, or when the term began.
	freeSince time.Time
}

// Update returns the member that may switch now, or "". members has the report of each member in the order of their
// names, and nil for a member that is not connected. now is by the monotonic clock.
func (t *Turns) Update(now time.Time, members []*treev1.SiteHealth, leader string) string {
	allowed := allowedToSwitch(members, leader)
	if slices.Contains(allowed, t.holder) {
		return t.holder
	}

	if t.holder != "" || t.freeSince.IsZero() {
		t.holder = ""
		t.freeSince = now
	}
	if len(allowed) > 0 && now.Sub(t.freeSince) >= turnPause {
		t.holder = allowed[0]
	}
	return t.holder
}

// allowedToSwitch returns the members that want to switch, and whose group can do without them.
func allowedToSwitch(members []*treev1.SiteHealth, leader string) (sites []string) {
	for _, member := range members {
		state := member.GetUpgrade().GetState()
		if state != treev1.Upgrade_STATE_WAITING && state != treev1.Upgrade_STATE_RETURNING {
			continue
		}

		isInTheWay := func(other *treev1.SiteHealth) bool {
			return other != member && holdsUp(other, member, member.GetSite() == leader)
		}
		if !slices.ContainsFunc(members, isInTheWay) {
			sites = append(sites, member.GetSite())
		}
	}
	return sites
}

// holdsUp reports whether a member that wants to switch must wait for another one.
func holdsUp(other, member *treev1.SiteHealth, isLeader bool) bool {
	if !isReady(other) {
		return true
	}

	otherUpgrade := other.GetUpgrade()
	if member.GetUpgrade().GetState() == treev1.Upgrade_STATE_RETURNING {
		return isLeader && otherUpgrade.GetState() == treev1.Upgrade_STATE_RETURNING
	}

	// A rollout does not wait for a group that can't be upgraded as a whole, so nobody would watch its restarts.
	if otherUpgrade == nil || otherUpgrade.GetState() == treev1.Upgrade_STATE_OFF {
		return true
	}

	// A member with an older record has not said yet whether it will switch, too.
	isUndecided := otherUpgrade.GetRevision() < member.GetUpgrade().GetRevision()
	isSameBuild := otherUpgrade.GetDigest() == member.GetUpgrade().GetDigest()
	switch otherUpgrade.GetState() {
	case treev1.Upgrade_STATE_TAKEN_BACK, treev1.Upgrade_STATE_REFUSED:
		return isSameBuild // A build that has failed at one member must not spread.
	case treev1.Upgrade_STATE_WAITING:
		// Nor must one that is in doubt. The member that repeats its trial goes first, even if it leads by now.
		if isSameBuild && otherUpgrade.GetRepeats() != member.GetUpgrade().GetRepeats() {
			return otherUpgrade.GetRepeats()
		}
		return isLeader
	case treev1.Upgrade_STATE_FETCHING:
		return isLeader
	}
	return isLeader && isUndecided
}

// isReady reports whether a member can do its part while another one restarts. A separate registry does not count,
// since it neither stops with an agent nor recovers by waiting. member is nil if it is not connected.
func isReady(member *treev1.SiteHealth) bool {
	if member == nil || member.GetStarting() {
		return false
	}
	if member.GetRegistryType() == "embedded" && !member.GetRegistryOk() {
		return false
	}

	upgrade := member.GetUpgrade()
	isStillStarting := upgrade != nil && upgrade.GetState() == treev1.Upgrade_STATE_UNSPECIFIED
	return !isStillStarting && upgrade.GetState() != treev1.Upgrade_STATE_TRIAL
}
