package feature

import (
	"fmt"
	"slices"
	"strings"
)

// LowestLimit is the lowest level to which a configuration may limit a group. It is the level of 0.7.0, the earliest
// version that can open the other files in dataDir, too. A new group that was held lower would lack protections such
// as roles.
const LowestLimit = 11

// Member is what a member of a group has reported about feature levels. The catalog and the admin API each have a
// message with these methods.
type Member interface {
	GetSite() string
	// GetLevel returns the highest level that the member supports. It is 0 if the member has not joined yet.
	GetLevel() uint32
	// GetLevelLimit returns the highest level to which the member lets its group rise, or 0 for no limit.
	GetLevelLimit() uint32
	// GetLevelLimitConfigured reports whether the limit is raft.maxFeatureLevel, and not that of an upgrade.
	GetLevelLimitConfigured() bool
}

// Limited returns the lower of a level and a limit. The limit 0 means that there is none.
func Limited(level, limit uint32) uint32 {
	if limit == 0 {
		return level
	}
	return min(level, limit)
}

// Advice says how a group gets a level that it lacks. If limits hold the group below that level, the result is that of
// LimitAdvice. Otherwise it is upgrade, the caller's words for upgrading the members.
func Advice[M Member](members []M, needed uint32, upgrade string) string {
	if advice := LimitAdvice(members, needed); advice != "" {
		return advice
	}
	return upgrade
}

// LimitAdvice names the members whose limits hold a group below a level, and says how to lift these limits. It returns
// "" if there are none. It also does so if a member is too old for the level, because lifting them would not help yet.
func LimitAdvice[M Member](members []M, needed uint32) string {
	var configured, upgrading []string
	for _, m := range members {
		hasJoined := m.GetLevel() > 0
		switch {
		case hasJoined && m.GetLevel() < needed:
			return ""
		case Limited(needed, m.GetLevelLimit()) == needed:
			continue
		case m.GetLevelLimitConfigured():
			configured = append(configured, m.GetSite())
		default:
			upgrading = append(upgrading, m.GetSite())
		}
	}

	var reasons []string
	if len(upgrading) > 0 {
		reasons = append(reasons, fmt.Sprintf("feature level %d waits until the upgrade of %s is final, seven days after "+
			"its rollout has succeeded; to give up going back now, run 'fanoutctl rollout finalize fanout/upgrade'",
			needed, siteList(upgrading)))
	}
	if len(configured) > 0 {
		reasons = append(reasons, fmt.Sprintf("feature level %d is held back by raft.maxFeatureLevel at %s; "+
			"to give up going back, remove that key there and reload the agent", needed, siteList(configured)))
	}
	return strings.Join(reasons, "; also, ")
}

func siteList(sites []string) string {
	return strings.Join(slices.Sorted(slices.Values(sites)), ", ")
}
