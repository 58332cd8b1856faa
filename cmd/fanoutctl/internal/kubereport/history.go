package kubereport

import (
	"fmt"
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
//
// The checks in this file use the history to decide between two verdicts. A recent failure gives the verdict
// "starting", which only makes a rollout wait. A failure that lasts or repeats gives the verdict "failing",
// which can roll a release back.
//
// Failures that follow each other within the grace period form one incident. For example, with a grace period
// of a minute, a container that crashes once is starting until it has run for a minute. If it keeps crashing
// for a minute, it is failing. It is also failing if its image has three short incidents per pod within an
// hour.
//
// A service here is a workload whose pods should keep running, unlike a Job. It is not a Kubernetes Service.
type tracker struct {
	grace     time.Duration // see DefaultGrace
	histories map[ref]*history
}

func newTracker(grace time.Duration) *tracker {
	return &tracker{grace: grace, histories: map[ref]*history{}}
}

// history records what has happened to a workload since it got its current pod template.
type history struct {
	grace time.Duration
	// templateID is a string that changes when the workload gets a new pod template.
	templateID string

	// lastSeen and previouslySeen are the times of the last two rounds in which the workload existed.
	lastSeen, previouslySeen time.Time

	// updateFinished is true once the update to this template has finished. It then stays true.
	updateFinished bool
	// unproven is nil if the service has shown that it runs well. Otherwise it has the verdicts to report for its
	// images if the service is stopped or deleted, so that they do not look healthy then. See recordUnproven.
	unproven []observation

	// incidents has the incidents that are not over yet.
	incidents map[incidentKey]*incident
	// incidentStarts has, for each image, the times at which its recent crash incidents began.
	incidentStarts map[image][]time.Time
	// lastLoss is when the workload last lost a pod or crashed repeatedly. A new time here restarts the soak of a
	// rollout, which is the period for which the image must stay healthy.
	lastLoss time.Time
}

// incidentKey identifies the container that an incident is about.
type incidentKey struct {
	pod, container string
	image
	cannotStart bool // true for errors at the container's start, and false for crashes
}

// lostPodsKey is the key of the incident of lost pods, which is about the whole workload and no single container.
var lostPodsKey = incidentKey{}

// incident is a series of failures. It is over when there has been no failure for a grace period.
type incident struct {
	firstFailure, lastFailure time.Time
	// lastSeen is the time of the last round in which the incident was not over. The checks renew it in each
	// round, and endRound drops the incidents that they have not renewed.
	lastSeen time.Time
}

// touchHistory returns the history of a workload, and records that the workload exists in the round at now. It starts
// a new history if the workload is new or its template has changed.
func (t *tracker) touchHistory(w *workload, now time.Time) *history {
	h := t.histories[w.ref]
	templateID := w.templateID() // empty if the template is not known
	templateChanged := h != nil && templateID != "" && templateID != h.templateID
	if h == nil || templateChanged {
		h = &history{
			grace:          t.grace,
			templateID:     templateID,
			incidents:      map[incidentKey]*incident{},
			incidentStarts: map[image][]time.Time{},
		}
		t.histories[w.ref] = h
	}

	h.previouslySeen = h.lastSeen
	h.lastSeen = now
	return h
}

// endRound ends the round at now. It drops the incidents that are over, and the histories of deleted
// workloads.
//
// There is one exception: a service that was deleted before it became ready, as Helm does after a failed
// install. Its history is kept for failureLifetime, and endRound returns its observations so that they are
// still reported.
func (t *tracker) endRound(now time.Time) (deleted []observation) {
	for workloadRef, h := range t.histories {
		h.dropPastIncidents(now)

		stillExists := h.lastSeen.Equal(now)
		if stillExists {
			continue
		}
		if h.unproven != nil && now.Sub(h.lastSeen) < failureLifetime {
			deleted = append(deleted, h.unproven...)
		} else {
			delete(t.histories, workloadRef)
		}
	}
	return deleted
}

// dropPastIncidents drops the incidents that no check has renewed in the round at now, and the starts of
// incidents that are older than incidentWindow.
func (h *history) dropPastIncidents(now time.Time) {
	for key, inc := range h.incidents {
		if inc.lastSeen.Before(now) {
			delete(h.incidents, key)
		}
	}

	for img, starts := range h.incidentStarts {
		recent := slices.DeleteFunc(starts, func(start time.Time) bool { return now.Sub(start) >= incidentWindow })
		if len(recent) == 0 {
			delete(h.incidentStarts, img)
		} else {
			h.incidentStarts[img] = recent
		}
	}
}

// renewIncident returns the incident with the given key, and keeps it open in the round at now. If there is
// none, it opens one that began at firstFailure.
func (h *history) renewIncident(key incidentKey, firstFailure, now time.Time) *incident {
	inc := h.incidents[key]
	if inc == nil {
		inc = &incident{firstFailure: firstFailure}
		h.incidents[key] = inc
	}
	inc.lastSeen = now
	return inc
}

// checkStartError checks whether the kubelet is unable to start a container. If so, the verdict is starting
// during the grace period, and failing after it. Otherwise the verdict is healthy.
func (h *history) checkStartError(ctr podContainer, now time.Time) verdict {
	waiting := ctr.State.Waiting
	status := ctr.pod.Status
	if !slices.Contains(startErrors, waiting.Reason) {
		return healthy
	}

	// Record the incident. A new incident dates from the previous round, the last one without the error.
	key := incidentKey{pod: ctr.pod.Metadata.Name, container: ctr.Name, cannotStart: true}
	inc := h.renewIncident(key, h.previouslySeen, now)

	// The status does not say when the error began. But the error came after the last round without it, and
	// after each step of the pod's start. So use the latest of these times.
	lowerBounds := []time.Time{
		inc.firstFailure,
		status.StartTime,
		ctr.pod.sandboxChangedAt(),
		status.Conditions.get("Initialized").LastTransitionTime,
	}
	since := slices.MaxFunc(lowerBounds, time.Time.Compare)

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
	if crash == nil {
		return healthy
	}
	if currentRun != nil && now.Sub(currentRun.StartedAt) >= h.grace {
		return healthy
	}

	inc := h.recordCrash(ctr, crash, podCount, now)

	// If the container runs again, it was down only until the last crash. Otherwise it is still down.
	downUntil := now
	if currentRun != nil {
		downUntil = crash.FinishedAt
	}
	lastsTooLong := downUntil.Sub(inc.firstFailure) >= h.grace
	happensTooOften := len(h.incidentStarts[ctr.image()]) >= incidentsPerPod*podCount

	reason := fmt.Sprintf("%s has crashed: %s, exit code %d", ctr.pod.ref(), crash.Reason, crash.ExitCode)
	if lastsTooLong || happensTooOften {
		return failing(crash.StartedAt, "%s", reason)
	}
	return starting("%s", reason)
}

// recordCrash adds a container's last crash to its open incident or to a new one, and returns that incident.
func (h *history) recordCrash(ctr podContainer, crash *termination, podCount int, now time.Time) *incident {
	key := incidentKey{pod: ctr.pod.Metadata.Name, container: ctr.Name, image: ctr.image()}
	inc := h.incidents[key]
	if inc == nil || h.hadRecovered(inc, crash) {
		inc = &incident{firstFailure: crashIncidentStart(ctr, crash)}
		h.incidents[key] = inc
		h.countIncident(key.image, podCount, now)
	}
	inc.lastFailure = crash.FinishedAt
	inc.lastSeen = now
	return inc
}

// hadRecovered reports whether a container had recovered from an incident before the given crash, by running
// for a grace period.
func (h *history) hadRecovered(inc *incident, crash *termination) bool {
	isNewCrash := crash.FinishedAt.After(inc.lastFailure) // several rounds can see the same crash
	return isNewCrash && crash.duration() >= h.grace
}

// crashIncidentStart returns the start of the incident that a crash of the container opens.
func crashIncidentStart(ctr podContainer, crash *termination) time.Time {
	if currentRun := ctr.State.Running; currentRun != nil {
		// The container was restarted, and its tag may have moved to another image in between. The current
		// image is not blamed for the time before its own run.
		return currentRun.StartedAt
	}
	return crash.FinishedAt
}

// countIncident records a new crash incident of an image. It restarts the soak if the image crashes repeatedly:
// within incidentWindow, there were at least two incidents, and more than one for every two pods.
func (h *history) countIncident(img image, podCount int, now time.Time) {
	h.incidentStarts[img] = append(h.incidentStarts[img], now)

	count := len(h.incidentStarts[img])
	crashesRepeatedly := count > 1 && count > podCount/2
	if crashesRepeatedly {
		h.lastLoss = now
	}
}

// checkLostPods looks for lost pods among a workload's ended pods, and updates h.lastLoss. A pod is lost if it
// should have kept running, but has ended through its own fault. The verdict is starting for a grace period
// after the latest loss. It is failing if losses have continued for a grace period.
func (h *history) checkLostPods(ended []*pod, now time.Time) verdict {
	var lost []*pod
	for _, p := range ended {
		if p.isLost(ended) {
			lost = append(lost, p)
		}
	}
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

	inc := h.renewIncident(lostPodsKey, lostAt, now)
	reason := joinReason(latest.ref().String()+" was lost", latest.Status.Message)
	if lostAt.Sub(inc.firstFailure) >= h.grace {
		return failing(latest.Status.StartTime, "%s", reason)
	}
	return starting("%s", reason)
}
