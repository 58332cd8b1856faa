package sharing

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
)

// chooseName returns the name of the storage for a member whose configuration has no registry.shared. It
// returns "" if the member shares its registry with no other member. current is the member's name so far, and
// results are its probe results by site.
//
// Members that share a registry have the same probe results, so they arrive at the same name without talking
// to each other. The order of preference is: a name that a sharing member has configured, a name that is
// already in use, and a new name. A name changes as rarely as possible, because a member that is down can't
// follow the change.
func chooseName(site, current string, others []*catalogv1.Member, results map[string]probeResult) string {
	var (
		// sharing are the members that use this registry.
		sharing = []string{site}
		// configured are the values of registry.shared at those members.
		configured []string
		// votes has a score for each storage name. A member with that name adds 1 if it uses this registry,
		// and subtracts 1 if it uses another. This member has already voted for its current name.
		votes = map[string]int{current: 1}
		// hasAbsentHolder is true if an absent member has the current name. A member is absent if it has not
		// answered a probe.
		hasAbsentHolder bool
	)
	for _, m := range others {
		// The catalog has each member's storage name with a suffix for its layout. StorageWord removes that
		// suffix.
		name := desired.StorageWord(m.GetShared())
		result := results[m.GetSite()]
		switch {
		case !result.isAnswered():
			// The member was not asked, or did not answer.
			hasAbsentHolder = hasAbsentHolder || name == current
		case result.isShared:
			votes[name]++
			sharing = append(sharing, m.GetSite())
			if key := result.member.GetShared(); key != "" {
				configured = append(configured, key)
			}
		default:
			votes[name]--
		}
	}

	// If members with the same name turn out to have different registries, only the majority may keep the
	// name.
	var usable []string
	for name, n := range votes {
		if name != "" && n > 0 {
			usable = append(usable, name)
		}
	}

	isAlone := len(sharing) == 1
	switch {
	case len(configured) > 0:
		return slices.Min(configured)
	case isAlone && !hasAbsentHolder:
		// No other member is known to use this registry, and no absent member has the current name. So drop
		// the name.
		return ""
	case len(usable) > 0:
		return slices.Min(usable)
	case isAlone: // an absent member has the current name, but that name is empty or has lost the vote
		return ""
	}
	return newName(sharing, votes)
}

// newName derives a name from a set of sites, so that each of these sites computes the same name. The name is
// not a key of taken: after a collision, newName hashes the name again.
func newName(sites []string, taken map[string]int) string {
	name := strings.Join(slices.Sorted(slices.Values(sites)), " ")
	for {
		sum := sha256.Sum256([]byte(name))
		name = fmt.Sprintf("found-%x", sum[:6])
		if _, isTaken := taken[name]; !isTaken {
			return name
		}
	}
}
