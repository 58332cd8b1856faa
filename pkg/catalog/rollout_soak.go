package catalog

import (
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/internal/text/storedtext"
)

// In a wave that awaits health, each group has its own soak. Its time counts while the release is healthy there, whatever the
// other groups do. A lost pod restarts it. The wave has soaked when all groups that run the release have.

// maxSoakRestarts is how often a group may begin its soak again. Otherwise a release that loses a pod now and then would
// neither pass nor fail.
const maxSoakRestarts = 2

// isHealthyTester reports whether the release is tested in a group now. The group is offline if one of its sites is missing.
func isHealthyTester(g *catalogv1.RolloutGroup) bool {
	isDone := g.Phase == GroupSucceeded || g.Phase == GroupOffline
	return isDone && g.GetRunning().GetState() == running.Healthy
}

// addGroupSoaks adds elapsed time to the healthy groups of the open wave. The last moment of a soak counts only if the group has
// just confirmed that nothing has happened.
func addGroupSoaks(r *catalogv1.Rollout, elapsed time.Duration, seen map[string]*catalogv1.ObservedGroup) {
	for g := range groupsOf(r, r.Wave) {
		left := running.SoakLeft(r, g)
		if !running.SoaksByGroup(r, g) || isBack(r) || !isHealthyTester(g) || left <= 0 {
			continue
		}
		o := seen[g.Group]
		if !o.GetConfirmed() || o.GetRunning().GetState() != running.Healthy || hasNewLoss(g, o) {
			left -= time.Nanosecond
		}
		g.Soaked = addElapsed(g.Soaked, min(elapsed, left))
	}
}

func hasNewLoss(g *catalogv1.RolloutGroup, o *catalogv1.ObservedGroup) bool {
	return o.GetRunning().GetLastLoss().AsTime().After(g.LastLoss.AsTime())
}

// observeSoak notes what a group has tested, and restarts its soak after a loss. It reports whether the group has failed.
func (a *walk) observeSoak(g *catalogv1.RolloutGroup, o *catalogv1.ObservedGroup) bool {
	if !running.SoaksByGroup(a.r, g) || !a.isOpen(g) {
		return false
	}
	w := a.r.Waves[g.Wave]
	for _, item := range o.Tested {
		if at, known := slices.BinarySearch(w.Tested, item); !known && int(item) < len(a.r.Items) {
			w.Tested = slices.Insert(w.Tested, at, item)
		}
	}
	// Among hundreds of groups, some group always returns from an outage. It joins the others, or the wave would never end.
	if a.isAway(g) && !isHealthyTester(g) && g.Soaked.AsDuration() < w.Soaked.AsDuration() && w.Phase == WaveSoaking {
		g.Soaked = w.Soaked
	}
	if !hasNewLoss(g, o) {
		return false
	}
	g.LastLoss = o.Running.LastLoss
	isLeftOut := g.Phase == GroupFailed || g.Phase == GroupSkipped
	if isLeftOut || g.Soaked.AsDuration() == 0 || running.SoakLeft(a.r, g) <= 0 {
		return false
	}
	g.Soaked = nil
	g.SoakRestarts++
	why := storedtext.Quote(o.Running.Reason)
	if g.SoakRestarts > maxSoakRestarts {
		a.failGroup(g, storedtext.Colon(storedtext.New("soak-losses", "lost pods %s times during its soak", g.SoakRestarts), why))
		return true
	}
	a.warn(a.r, storedtext.Colon(storedtext.New("soak-restarts", "%s: lost a pod, so its soak begins again", g.Group), why))
	return false
}

// staysSucceeded reports whether a group has succeeded although it is starting again: its soak is over, and the release is
// healthy elsewhere. It can still fail.
func (a *walk) staysSucceeded(g *catalogv1.RolloutGroup) bool {
	hasSoaked := g.Soaked.AsDuration() > 0 && running.SoakLeft(a.r, g) <= 0
	return hasSoaked && g.Running.GetState() == running.Starting && slices.ContainsFunc(a.r.Groups, func(x *catalogv1.RolloutGroup) bool {
		return x.Wave == g.Wave && isHealthyTester(x)
	})
}

// takeShortestSoak gives the open wave the soak of the group that has come least far. If no group runs the release, the
// wave's own time counts.
func (a *walk) takeShortestSoak(w *catalogv1.RolloutWave) {
	var soaks []time.Duration
	for g := range a.groupsOf(a.r.Wave) {
		if isHealthyTester(g) || g.Phase == GroupRunning {
			soaks = append(soaks, g.Soaked.AsDuration())
		}
	}
	if w.SoaksByGroup && w.Phase == WaveSoaking && len(soaks) > 0 {
		w.Soaked = durationpb.New(slices.Min(soaks))
	}
}

// onlyUnused returns the groups of the open wave that do not run the release, unless another one tests it or may yet do so.
func (a *walk) onlyUnused() (unused []*catalogv1.RolloutGroup) {
	for g := range a.groupsOf(a.r.Wave) {
		switch {
		case isHealthyTester(g):
			return nil
		case g.Phase == GroupSucceeded && g.Running.GetState() == running.Unused:
			unused = append(unused, g)
		case !slices.Contains([]string{GroupSucceeded, GroupOffline, GroupFailed, GroupSkipped}, g.Phase):
			return nil
		}
	}
	return unused
}
