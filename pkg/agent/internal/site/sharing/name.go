package sharing

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
)

// chooseName returns the name for the storage of a member without registry.shared. It is empty if the member shares with
// none. current is its name so far.
//
// Members that share a registry have the same findings, so they come to the same name without a vote. A name changes as
// rarely as possible, because a member that is down can't follow.
func chooseName(site, current string, others []*catalogv1.Member, results map[string]probeResult) string {
	var (
		sharing    = []string{site}
		configured []string
		// lead counts the members with a name that use this registry, minus those with that name that use another one.
		votes = map[string]int{current: 1}
		// absentHolder means that a member without a finding has the current name.
		hasAbsentHolder bool
	)
	for _, m := range others {
		name := desired.StorageWord(m.GetShared())
		result := results[m.GetSite()]
		switch {
		case result.member == nil:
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

	// If members with one name turn out to have several registries, only the majority may keep the name.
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
		return ""
	case len(usable) > 0:
		return slices.Min(usable)
	case isAlone:
		return ""
	}
	return newName(sharing, votes)
}

// newName returns a name that is no key of taken. It is the same at each of some sites.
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
