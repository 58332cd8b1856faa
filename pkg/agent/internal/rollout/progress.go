package rollout

import (
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/pkg/catalog"
)

const (
	// reasonEvery is how often an observation is proposed only because reasons have changed.
	reasonEvery = 5 * time.Second
	// checkStep is how often the time that a check has waited is proposed. For a soak it is a 600th of its time, within
	// soakStep, and for a deadline a 100th, within deadlineStep.
	checkStep     = 10 * time.Second
	soakParts     = 600
	deadlineParts = 100
)

// soakStep and deadlineStep bound how much of a soak or of a deadline is lost when the root changes.
var (
	soakStep     = stepBounds{time.Second, 30 * time.Second}
	deadlineStep = stepBounds{time.Second, 10 * time.Minute}
)

type stepBounds struct{ lower, upper time.Duration }

func (b stepBounds) of(d time.Duration) time.Duration { return min(max(d, b.lower), b.upper) }

// news says what of an observation must be proposed.
type news int

const (
	noNews news = iota
	timePassed
	somethingNew // the whole observation
)

func (p *progress) news(o *observer, r *catalogv1.Rollout, seen *catalogv1.ObserveRollout) news {
	if len(seen.GetJoined()) > 0 && !slices.EqualFunc(p.joined, seen.GetJoined(),
		func(a, b *catalogv1.JoinedGroup) bool { return proto.Equal(a, b) }) {
		return somethingNew
	}
	states, reasons := changes(p.groups, seen.GetGroups())
	if catalog.Ended(r) {
		finished := false
		for i, g := range r.GetGroups() {
			now := seen.GetGroups()[i]
			runsDifferently := !runsAlike(g.GetRunning(), now.GetRunning())
			finished = finished || runsDifferently || unfinished(r, g) && finishes(g, now)
		}
		if o.snap.SettleDue(r, o.believed) || finished && (states || p.version != r.GetVersion()) {
			return somethingNew
		}
		return noNews
	}
	moved := slices.ContainsFunc(r.GetGroups(),
		func(g *catalogv1.RolloutGroup) bool { return g.GetMoved() > p.version })
	switch {
	case p.at.IsZero(), r.GetVersion() != r.GetObserved(), moved, states, seen.GetCheck() != nil,
		reasons && o.instant.Sub(p.whole) >= reasonEvery,
		seen.GetWindowOpen() != p.window, seen.GetWindowOpen() && p.wave != r.GetWave():
		return somethingNew
	}
	return timeNews(r, seen.GetElapsed().AsDuration(), p.cancel != nil)
}

// finishes reports whether an observation completes what a group was doing when its rollout ended.
func finishes(g *catalogv1.RolloutGroup, seen *catalogv1.ObservedGroup) bool {
	if seen.GetState() == catalog.ObservedDelivered {
		return true
	}
	waits := g.GetPhase() == catalog.GroupRunning || g.GetPhase() == catalog.GroupRollingBack
	return waits && slices.Contains([]string{catalog.ObservedFailed, catalog.ObservedOffline,
		catalog.ObservedFrozen}, seen.GetState())
}

// changes reports whether states or reasons differ between two observations of the same groups.
func changes(before, now []*catalogv1.ObservedGroup) (states, reasons bool) {
	if len(before) != len(now) {
		return true, true
	}
	for i := range now {
		was := before[i]
		is := now[i]
		sameTags := was.GetState() == is.GetState() && slices.Equal(was.GetSites(), is.GetSites())
		sameHealth := was.GetContact() == is.GetContact() && runsAlike(was.GetRunning(), is.GetRunning())
		states = states || !sameTags || !sameHealth || is.GetConfirmed()
		reasons = reasons || was.GetReason() != is.GetReason() || !proto.Equal(was.GetRunning(), is.GetRunning())
	}
	return states, reasons
}

func runsAlike(a, b *catalogv1.Running) bool {
	return a.GetState() == b.GetState() && len(a.GetWithoutTag()) == len(b.GetWithoutTag())
}

// timeNews reports whether the time that has passed matters. The last attempt of a check may end after the check's
// time: it ends soon, and its result is the reason that people read.
func timeNews(r *catalogv1.Rollout, elapsed time.Duration, checkRuns bool) news {
	left, step, counts := deadline(r)
	waits := false // for the attempt of a check
	if !counts {   // no wave ends while a deadline counts
		if r.GetPhase() == catalog.RolloutPaused || r.GetPhase() == catalog.RolloutRollingBack ||
			int(r.GetWave()) >= len(r.GetWaves()) {
			return noNews
		}
		w := r.GetWaves()[r.GetWave()]
		if w.GetPhase() == catalog.WaveSoaking && !running.SoakIsStopped(r) {
			soak := r.GetPlan().GetWaves()[r.GetWave()].GetSoak().AsDuration()
			left, step = soak-w.GetSoaked().AsDuration(), soakStep.of(soak/soakParts)
		} else if _, g, check := checkDue(r); check != nil {
			left = check.GetTimeout().AsDuration() - g.GetWaited().AsDuration()
			step = checkStep
			waits = checkRuns
		} else {
			return noNews
		}
	}
	switch {
	case elapsed >= left && !waits:
		return somethingNew
	case elapsed >= step && elapsed < left:
		return timePassed
	}
	return noNews
}

// deadline returns the time until the first deadline of a group, by the catalog, and how often the passed time is
// proposed. counts is false if no deadline is running now.
func deadline(r *catalogv1.Rollout) (left, step time.Duration, counts bool) {
	for _, g := range r.GetGroups() {
		limit := r.GetPlan().GetWaves()[g.GetWave()].GetDeadline().AsDuration()
		if limit <= 0 || !catalog.DeadlineCounts(r, g) {
			continue
		}
		l, s := limit-g.GetWaited().AsDuration(), deadlineStep.of(limit/deadlineParts)
		if !counts {
			left = l
			step = s
			counts = true
		}
		left = min(left, l)
		step = min(step, s)
	}
	return left, step, counts
}
