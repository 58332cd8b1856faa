// Package waitgoal decides whether enough sites have a ref, for a publish command that does not wait for all sites.
//
// A goal selects sites by patterns of groups, and may require only a number or a percentage of them. The agent uses
// this package to end the wait, and fanoutctl uses it to choose its exit code. The package only counts the states
// of the sites, and does not determine them.
package waitgoal

import (
	"errors"
	"slices"

	"github.com/bmatcuk/doublestar/v4"

	"github.com/fanout-io/fanout/internal/names/pattern"
	"github.com/fanout-io/fanout/internal/names/states"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// maxPatterns is the maximum number of patterns in a goal, counting each alternative in braces. It limits the
// work for each site at each update.
const maxPatterns = 512

// Check returns an error if a goal is malformed.
func Check(goal *adminv1.WaitGoal) error {
	if goal.GetMinPercent() > 100 {
		return errors.New("the minimum is more than 100% of the sites; use a lower one")
	}

	numPatterns := 0
	for _, p := range goal.GetGroups() {
		const unknownHeadquarters = "" // The name of headquarters, with which all paths of groups begin.
		if err := pattern.Groups(unknownHeadquarters).Check(p); err != nil {
			return err
		}
		numPatterns += len(pattern.Alternatives(p))
		if numPatterns > maxPatterns {
			return errors.New("there are too many patterns of groups; combine them with * or **")
		}
	}
	return nil
}

// Result is the comparison of the sites with a goal. Sites that don't subscribe to the ref appear in none of
// its fields.
type Result struct {
	// Count counts the awaited sites, which are the sites that the goal selects and does not skip. If the goal
	// accepts staged content, the sites that have that content count as delivered.
	states.Count
	// Wanted is the number of awaited sites that must have the ref.
	Wanted int
	// Unmatched is a pattern of groups that matches no awaited site. It is empty if there is no such pattern.
	Unmatched string

	// Missing has the awaited sites that lack the ref.
	Missing []*adminv1.SiteRef
	// Offline has the sites that lack the ref, and that the goal skips because they are offline.
	Offline []*adminv1.SiteRef
	// Outside has the sites that lack the ref, and that are in groups which the goal does not select.
	Outside []*adminv1.SiteRef

	// active is the number of sites in Missing that are online, and may still get the ref without anybody's action.
	active int
}

// Evaluate compares the state of a ref at all sites with a goal. The goal must have passed Check.
func Evaluate(goal *adminv1.WaitGoal, sites []*adminv1.SiteRef) (result Result) {
	var awaitedGroups []string // the group of each awaited site
	for _, site := range sites {
		state := countedState(goal, site)
		switch {
		case state == states.Unsubscribed:
			// The site does not subscribe to the ref, and is not counted.
		case !selectsGroup(goal, site.GetGroup()):
			if state.IsMissing() {
				result.Outside = append(result.Outside, site)
			}
		case state.IsMissing() && site.GetOffline() && goal.GetSkipOffline():
			result.Offline = append(result.Offline, site)
		default:
			result.addAwaited(site, state)
			awaitedGroups = append(awaitedGroups, site.GetGroup())
		}
	}

	result.Wanted = wantedSites(goal, result.Sites, len(result.Offline))
	result.Unmatched = firstUnmatched(goal.GetGroups(), awaitedGroups)
	return result
}

// countedState returns the state with which a site counts. If the goal accepts staged content, a site that has
// the staged image counts as delivered.
func countedState(goal *adminv1.WaitGoal, site *adminv1.SiteRef) states.Ref {
	state := states.Of(site)
	// A staged image is already at the site, but its tag is held back until a rollout releases it.
	hasStagedImage := state == states.Held && site.GetHeld() != ""
	if goal.GetStaged() && hasStagedImage {
		return states.Delivered
	}
	return state
}

// selectsGroup reports whether a goal selects a group. A goal without patterns selects all groups.
func selectsGroup(goal *adminv1.WaitGoal, group string) bool {
	matches := func(p string) bool { return doublestar.MatchUnvalidated(p, group) }
	return len(goal.GetGroups()) == 0 || slices.ContainsFunc(goal.GetGroups(), matches)
}

// wantedSites returns how many sites must have the ref, given the numbers of awaited and of skipped offline sites.
func wantedSites(goal *adminv1.WaitGoal, awaited, offline int) int {
	// The percentage is rounded up, and its base includes the offline sites. Otherwise headquarters alone would be
	// 100% when its link is down.
	byPercent := ((awaited+offline)*int(goal.GetMinPercent()) + 99) / 100
	minimum := max(int(goal.GetMinSites()), byPercent)

	hasMinimum := minimum > 0
	requiresAllAwaited := !hasMinimum || goal.GetSkipOffline()
	if requiresAllAwaited {
		// At least one site is required, so that the goal is not met when no site is awaited.
		return max(minimum, awaited, 1)
	}
	return minimum
}

// addAwaited counts an awaited site, and lists it if it lacks the ref.
func (r *Result) addAwaited(s *adminv1.SiteRef, state states.Ref) {
	r.Add(state)
	if !state.IsMissing() {
		return
	}
	r.Missing = append(r.Missing, s)
	// A site is active only if it is online and still works on the ref. IsLeftAlone means that the site waits
	// for a person or a rollout, for example after drift.
	if !state.IsLeftAlone() && !s.GetOffline() {
		r.active++
	}
}

// firstUnmatched returns the first pattern, or alternative in braces, that matches no group. It returns "" if
// each of them matches a group.
func firstUnmatched(patterns, groups []string) string {
	for _, p := range patterns {
		for _, alternative := range pattern.Alternatives(p) {
			matches := func(group string) bool { return doublestar.MatchUnvalidated(alternative, group) }
			if !slices.ContainsFunc(groups, matches) {
				return alternative
			}
		}
	}
	return ""
}

// IsMet reports whether the goal is reached.
func (r Result) IsMet() bool { return r.Unmatched == "" && r.Delivered >= r.Wanted }

// HasEnded reports whether the wait is over. That is the case if the goal is met, or if no online site can make
// progress and the remaining awaited sites can't meet the goal.
func (r Result) HasEnded() bool {
	if r.IsMet() {
		return true
	}
	if r.active > 0 {
		return false
	}
	if r.Unmatched != "" {
		return true // A goal with such a pattern is never met.
	}

	// r.Left counts the sites that are left alone: they will not get the ref until a person or a rollout acts.
	maxDelivered := r.Sites - r.Left
	return maxDelivered < r.Wanted
}
