package kubereport

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"
)

const (
	// DefaultGrace is the default grace period: how long failures may continue before an image is reported as
	// failing.
	DefaultGrace = time.Minute
	// incidentWindow is how long an incident counts toward the limit of incidentsPerPod.
	incidentWindow = time.Hour
	// incidentsPerPod is the number of incidents per pod at which an image fails, although the workload has
	// recovered from each of them.
	incidentsPerPod = 3
)

// tracker keeps the history of each workload from one round of the reporter to the next. Kubernetes does not
// keep it: a pod has only its last crash, and a workload only its present state.
type tracker struct {
	grace     time.Duration
	histories map[ref]*history
}

func newTracker(grace time.Duration) *tracker {
	return &tracker{grace: grace, histories: map[ref]*history{}}
}

// history records what has happened to a workload since it got its current pod template.
type history struct {
	grace      time.Duration
	templateID string
	// lastSeen and previouslySeen are the last two rounds that had the workload.
	lastSeen, previouslySeen time.Time
	// updateFinished means that its update has finished once.
	updateFinished bool
	// unproven has its images until then, and during an incident.
	unproven []observation
	// incidents are by container, and by the workload as a whole for lost pods.
	incidents map[incidentKey]*incident
	// incidentStarts are the times at which the recent incidents of each image began.
	incidentStarts map[image][]time.Time
	// lastLoss is when the workload last did something that must restart a soak.
	lastLoss time.Time
}

// incidentKey identifies the container that an incident is about. The zero key stands for the workload as a
// whole, and is used for lost pods.
type incidentKey struct {
	pod, container string
	image
	cannotStart bool
}

// incident is a series of failures. It is over when there was none for a grace period.
type incident struct{ firstFailure, lastFailure, lastSeen time.Time }

func (t *tracker) historyOf(w *workload, now time.Time) *history {
	h, template := t.histories[w.ref], w.templateID()
	if h == nil || template != "" && template != h.templateID {
		h = &history{
			grace:          t.grace,
			templateID:     template,
			incidents:      map[incidentKey]*incident{},
			incidentStarts: map[image][]time.Time{},
		}
		t.histories[w.ref] = h
	}
	h.lastSeen, h.previouslySeen = now, h.lastSeen
	return h
}

// endRound ends the round at now. It drops the incidents that are over, and the histories of deleted
// workloads.
//
// It returns the observations of services that were deleted before they became ready, as Helm does after a
// failed install. Those services are still reported for the time failureLifetime.
func (t *tracker) endRound(now time.Time) (deleted []observation) {
	for r, h := range t.histories {
		maps.DeleteFunc(h.incidents, func(_ incidentKey, x *incident) bool { return x.lastSeen.Before(now) })
		for im, starts := range h.incidentStarts {
			h.incidentStarts[im] = slices.DeleteFunc(starts, func(t time.Time) bool { return now.Sub(t) >= incidentWindow })
		}
		maps.DeleteFunc(h.incidentStarts, func(_ image, starts []time.Time) bool { return len(starts) == 0 })
		switch {
		case h.lastSeen.Equal(now):
		case h.unproven == nil || now.Sub(h.lastSeen) >= failureLifetime:
			delete(t.histories, r)
		default:
			deleted = append(deleted, h.unproven...)
		}
	}
	return deleted
}

// checkStartError checks whether the kubelet is unable to start a container. If so, the verdict is starting
// during the grace period, and failing after it. Otherwise the verdict is healthy.
func (h *history) checkStartError(ctr podContainer, now time.Time) verdict {
	waiting := ctr.State.Waiting
	status := ctr.pod.Status
	if !slices.Contains(startErrors, waiting.Reason) {
		return healthy
	}

	key := incidentKey{pod: ctr.pod.Metadata.Name, container: ctr.Name, cannotStart: true}
	inc := cmp.Or(h.incidents[key], &incident{firstFailure: h.previouslySeen})
	inc.lastSeen, h.incidents[key] = now, inc
	steps := []time.Time{inc.firstFailure, status.StartTime, ctr.pod.sandboxChangedAt(), status.Conditions.get("Initialized").LastTransitionTime}
	since := slices.MaxFunc(steps, time.Time.Compare)

	result := failing(since, "%s: %s", ctr.pod.ref(), joinReason(waiting.Reason, waiting.Message))
	if now.Sub(since) < h.grace {
		result = starting("%s", result.reason)
	}
	result.cannotPull = slices.Contains(pullErrors, waiting.Reason)
	return result
}

// checkCrashes checks a container for crashes. podCount is the number of the workload's current pods.
//
// After a crash, the verdict is starting until the container has run for a grace period. It is failing if the
// incident has lasted for a grace period, or if the image has had too many incidents.
func (h *history) checkCrashes(ctr podContainer, podCount int, now time.Time) verdict {
	crash := ctr.lastCrash(now)
	currentRun := ctr.State.Running
	if crash == nil || currentRun != nil && now.Sub(currentRun.StartedAt) >= h.grace {
		return healthy
	}

	// A crash starts a new incident if there is none, or if the container had run for a grace period before
	// it.
	key := incidentKey{pod: ctr.pod.Metadata.Name, container: ctr.Name, image: ctr.image()}
	inc := h.incidents[key]
	hadRecovered := inc != nil && crash.FinishedAt.After(inc.lastFailure) && crash.duration() >= h.grace
	if inc == nil || hadRecovered {
		inc = &incident{firstFailure: crash.FinishedAt}
		if currentRun != nil { // the crash may be that of the image which the tag had before
			inc.firstFailure = currentRun.StartedAt
		}
		h.incidents[key] = inc
		h.incidentStarts[key.image] = append(h.incidentStarts[key.image], now)
		if isPattern := len(h.incidentStarts[key.image]) > max(1, podCount/2); isPattern {
			h.lastLoss = now
		}
	}
	inc.lastFailure = crash.FinishedAt
	inc.lastSeen = now

	downUntil := now
	if currentRun != nil {
		downUntil = crash.FinishedAt
	}
	reason := fmt.Sprintf("%s has crashed: %s, exit code %d", ctr.pod.ref(), crash.Reason, crash.ExitCode)
	if downUntil.Sub(inc.firstFailure) >= h.grace || len(h.incidentStarts[key.image]) >= incidentsPerPod*podCount {
		return failing(crash.StartedAt, "%s", reason)
	}
	return starting("%s", reason)
}

// checkLostPods checks whether a workload has lost any of its ended pods, as pod.isLost defines it. The
// verdict is starting for a grace period after the latest loss. It is failing if losses have continued for a
// grace period.
func (h *history) checkLostPods(ended []*pod, now time.Time) verdict {
	lost := slices.DeleteFunc(slices.Clone(ended), func(latest *pod) bool { return !latest.isLost(ended) })
	if len(lost) == 0 {
		return healthy
	}

	// A pod counts as lost from the time at which its condition Ready last changed.
	latest := slices.MaxFunc(lost, func(a, b *pod) int { return a.readyChangedAt().Compare(b.readyChangedAt()) })
	lostAt := latest.readyChangedAt()
	if lostAt.After(h.lastLoss) {
		h.lastLoss = lostAt
	}
	if now.Sub(lostAt) >= h.grace {
		return healthy
	}
	inc := cmp.Or(h.incidents[incidentKey{}], &incident{firstFailure: lostAt})
	inc.lastSeen, h.incidents[incidentKey{}] = now, inc
	reason := joinReason(latest.ref().String()+" was lost", latest.Status.Message)
	if lostAt.Sub(inc.firstFailure) >= h.grace {
		return failing(latest.Status.StartTime, "%s", reason)
	}
	return starting("%s", reason)
}
