package settings

import (
	"fmt"
	"slices"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/domain/budget"
	"github.com/fanout-io/fanout/pkg/plan"
)

// ofPlans also looks at unchanged plans, since labels move groups between their waves.
func (l *losses) ofPlans(before, after Settings) {
	for _, old := range before.Plans {
		next, found := after.plan(old.Name)
		if !found {
			l.add("plan %s no longer exists; a promotion that names it fails, and one without a plan has no waves", old.Name)
			continue
		}
		was, wasErr := plan.Parse(old.Name, old.Text, time.LoadLocation)
		is, isErr := plan.Parse(next.Name, next.Text, time.LoadLocation)
		if wasErr == nil && isErr == nil { // no rollout starts with a plan that has errors
			l.ofPlan(was, is)
		}
	}
}

func (l *losses) ofPlan(was, is *plan.Plan) {
	successors := successorsOf(was, is)
	for i, w := range was.Waves {
		if successors[i] < 0 {
			l.add("plan %s no longer has the wave %s", was.Name, w.Name)
			continue
		}
		next := is.Waves[successors[i]]
		for _, loss := range waveLosses(w, next, was.Timezone == is.Timezone) {
			l.add("plan %s: wave %s no longer %s", was.Name, w.Name, loss)
		}
		neededCanary := w.SkipsOfflineByDefault() && (w.AwaitHealthy || i+1 < len(was.Waves))
		alwaysSkips := next.OnOffline == "skip" && !next.SkipsOfflineByDefault()
		if neededCanary && alwaysSkips {
			l.add("plan %s: wave %s no longer waits if all its groups are offline or frozen", was.Name, w.Name)
		}
	}
	hadGroups := map[int]bool{}
	hasGroups := map[int]bool{}
	for _, g := range l.groups {
		from := waveOf(was, g.path, g.before)
		to := waveOf(is, g.path, g.after)
		hadGroups[from], hasGroups[to] = true, true
		if from < 0 || to < 0 {
			continue
		}
		if passed := slices.IndexFunc(successors[:from], func(now int) bool { return now >= to }); passed >= 0 {
			l.addFor(g, "a release with plan %s no longer waits for the wave %s", was.Name, was.Waves[passed].Name)
		}
	}
	for i, now := range successors {
		if now >= 0 && hadGroups[i] && !hasGroups[now] {
			l.add("plan %s: wave %s no longer has a group", was.Name, was.Waves[i].Name)
		}
	}
}

// successorsOf returns for each wave of a plan its index in the next version, or -1. A wave with a new name at the same
// index counts as renamed.
func successorsOf(was, is *plan.Plan) []int {
	index := func(p *plan.Plan, name string) int {
		return slices.IndexFunc(p.Waves, func(w plan.Wave) bool { return w.Name == name })
	}
	successors := make([]int, len(was.Waves))
	for i, w := range was.Waves {
		successors[i] = index(is, w.Name)
		if successors[i] < 0 && len(is.Waves) >= len(was.Waves) && index(was, is.Waves[i].Name) < 0 {
			successors[i] = i
		}
	}
	return successors
}

// waveOf returns the index of the first wave that selects a group, or -1.
func waveOf(p *plan.Plan, path string, values *catalogv1.GroupValues) int {
	return slices.IndexFunc(p.Waves, func(w plan.Wave) bool {
		return budget.Selects(&catalogv1.Budget{Groups: w.Groups, MatchLabels: w.MatchLabels}, path, values.GetLabels())
	})
}

// waveLosses says what a wave did that its next version does not.
func waveLosses(was, is plan.Wave, sameZone bool) []string {
	lost := append(gateLosses(was.Before, is.Before, "before it starts"), gateLosses(was.After, is.After, "at its end")...)
	switch {
	case was.Window == nil:
	case is.Window == nil:
		lost = append(lost, "waits for a window; it can start at any time")
	case !sameZone || len(missing(is.Window.GetAllow(), was.Window.GetAllow())) > 0:
		lost = append(lost, "has the same window")
	}
	if is.Soak < was.Soak {
		lost = append(lost, fmt.Sprintf("soaks for %s, but for %s", durationText(was.Soak), durationText(is.Soak)))
	}
	if mayExceed(is.MaxFailures, was.MaxFailures) {
		lost = append(lost, fmt.Sprintf("limits the failed groups to %s, but to %s", was.MaxFailures, is.MaxFailures))
	}
	if mayExceed(is.MaxConcurrent, was.MaxConcurrent) {
		lost = append(lost, fmt.Sprintf("limits the groups at a time to %s, but to %s", was.MaxConcurrent, is.MaxConcurrent))
	}
	if was.AwaitHealthy && !is.AwaitHealthy {
		lost = append(lost, "waits until the release is healthy")
	}
	if was.OnFailure == "rollback" && is.OnFailure != "rollback" {
		lost = append(lost, "rolls back when it fails")
	}
	if was.OnOffline != "skip" && is.OnOffline == "skip" {
		lost = append(lost, "stops for a group that is offline or frozen")
	}
	return lost
}

// mayExceed reports whether a quantity is larger than another one, for some number of groups.
func mayExceed(q, other plan.Quantity) bool {
	if q.Percent == other.Percent {
		return q.N > other.N
	}
	return q.N > 0 && other != plan.Quantity{N: 100, Percent: true}
}

// gateLosses says what some gates did that the next ones do not. It names a check by its number, since its URL may
// contain a secret.
func gateLosses(was, is []*catalogv1.Gate, when string) (lost []string) {
	switch old, next := approvals(was), approvals(is); {
	case old > 0 && next == 0:
		lost = append(lost, "needs an approval "+when)
	case next < old:
		lost = append(lost, fmt.Sprintf("needs %d approvals %s", old, when))
	}
	for i, gate := range was {
		replaces := func(other *catalogv1.Gate) bool { return asStrict(other.GetCheck(), gate.GetCheck()) }
		if gate.GetCheck() != nil && !slices.ContainsFunc(is, replaces) {
			lost = append(lost, fmt.Sprintf("makes the check that was gate %d %s", i+1, when))
		}
	}
	return lost
}

func approvals(gates []*catalogv1.Gate) (n int) {
	for _, g := range gates {
		if g.GetApproval() != nil {
			n++
		}
	}
	return n
}

// asStrict reports whether a check certainly stops all that another one stops.
func asStrict(c, other *catalogv1.Check) bool {
	sameQuestion := c.GetUrl() == other.GetUrl() && c.GetQuery() == other.GetQuery()
	sameConditions := c.GetSuccessCondition() == other.GetSuccessCondition() && c.GetFailureCondition() == other.GetFailureCondition()
	asManyAnswers := max(c.GetCount(), 1) >= other.GetCount() && c.GetFailureLimit() <= other.GetFailureLimit()
	return sameQuestion && sameConditions && asManyAnswers
}
