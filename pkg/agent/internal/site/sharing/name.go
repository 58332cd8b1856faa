package sharing

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
)

// chooseName returns the name of the storage, the place where the registry keeps its images, for a member whose
// configuration has no registry.shared. It returns "" if the member shares its registry with no other member.
// current is the member's name so far. results say, by site, whether a probe has found the same registry there.
//
// Members that share a registry have the same probe results, so they arrive at the same name without talking
// to each other. The order of preference is: a name that a sharing member has configured, a name that is
// already in use, and a new name. A name changes as rarely as possible, because a member that is down can't
// follow the change.
func chooseName(site, current string, others []*catalogv1.Member, results map[string]probeResult) string {
	t := tallyResults(site, current, others, results)
	if len(t.configured) > 0 {
		return slices.Min(t.configured)
	}

	isAlone := len(t.sharing) == 1
	if isAlone && !t.absentHasCurrent {
		return "" // no other member uses this registry, as far as is known
	}
	if usable := t.usableNames(); len(usable) > 0 {
		return slices.Min(usable)
	}
	if isAlone {
		return "" // only sharing members need a new name
	}
	return newName(t.sharing, t.votes)
}

// tally summarizes the probe results of a member.
type tally struct {
	// sharing are the members that use this registry, including this one.
	sharing []string
	// configured are the values of registry.shared at those members.
	configured []string
	// votes has a score for each storage name. A member with that name adds 1 if it uses this registry, and
	// subtracts 1 if it uses another.
	votes map[string]int
	// absentHasCurrent is true if a member that has not answered a probe has the same name as this member. It may
	// then share the registry.
	absentHasCurrent bool
}

// tallyResults counts the probe results. Its arguments are those of chooseName.
func tallyResults(site, current string, others []*catalogv1.Member, results map[string]probeResult) tally {
	t := tally{sharing: []string{site}, votes: map[string]int{current: 1}}
	for _, m := range others {
		// In the catalog, a storage name may have a suffix. StorageWord removes it.
		name := desired.StorageWord(m.GetShared())
		result := results[m.GetSite()]
		switch {
		case !result.isAnswered():
			if name == current {
				t.absentHasCurrent = true
			}
		case result.isShared:
			t.votes[name]++
			t.sharing = append(t.sharing, m.GetSite())
			if configured := result.member.GetShared(); configured != "" {
				t.configured = append(t.configured, configured)
			}
		default:
			t.votes[name]--
		}
	}
	return t
}

// usableNames returns the names that this registry may keep. If members with the same name turn out to have
// different registries, only the majority keeps the name.
func (t tally) usableNames() (usable []string) {
	for name, score := range t.votes {
		if name != "" && score > 0 {
			usable = append(usable, name)
		}
	}
	return usable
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
