package kubereport

import (
	"cmp"
	"slices"
	"time"

	"github.com/fanout-io/fanout/internal/rules/running"
)

// This file decides whether the images of a service are healthy. A service is a workload whose pods should keep
// running, such as a Deployment. It has nothing to do with the Kubernetes kind Service.
//
// A verdict is "healthy", "starting", which makes a rollout wait, or "failing", which can roll a release back.
// worse(a, b) returns the worse of two. An observation is the verdict on the image of one container. It also has:
//
//   - a total: how many expected pods it adds to the image's count, as in "2 of 3 pods are ready";
//   - a role: running.Service for an image in service, running.Present for one in a pod that proves nothing about
//     its health, and running.Stopped for one in the template of a service without pods.
//
// The current pods (w.current) are those of the workload's newest pod template. An update is Kubernetes' replacement
// of the old pods by current ones. w.history keeps what the reporter has seen since the template last changed.
//
// observePod(p, n, check) returns one observation for each container of the pod p. Their verdicts come from check,
// and n is the total.

// evaluateService returns the observations of a service, and updates its history.
//
// It first checks each container, and then the service as a whole. A broken container fails only its own
// image. But the service is then not healthy, so all its other images are reported as "starting".
func (w *workload) evaluateService(now time.Time) (observations []observation) {
	missing := w.missingPods()
	if len(w.current) == 0 && missing == 0 {
		return w.evaluateStopped()
	}

	updateVerdict := w.checkUpdate()
	readyPods, readinessVerdict := w.evaluateReadiness(now, updateVerdict)

	observations, containersVerdict := w.observeCurrentPods(readinessVerdict, now)

	// Combine the verdicts on the whole service. If two are equally bad, the first in this order provides the
	// reason.
	serviceVerdict := w.history.checkLostPods(w.endedCurrent, now)
	serviceVerdict = worse(serviceVerdict, containersVerdict)
	serviceVerdict = worse(serviceVerdict, worse(updateVerdict, readinessVerdict))

	switch {
	case len(w.current) == 0:
		// No pod has been created yet, so the template provides the images.
		observations = observePod(w.templatePod(), missing, func(podContainer) verdict {
			var notStarted time.Time
			return worse(serviceVerdict, w.checkDeadline(notStarted))
		})
	case serviceVerdict == healthy:
		// A healthy service may have some pods that are not ready. Their images must not count as healthy.
		observations = w.healthyObservations(readyPods)
	}

	// No image in service is in a better state than the service as a whole. Also pass on when the service last
	// lost a pod or crashed repeatedly (lastLoss). A rollout measures again from then how long it stays healthy.
	for i := range observations {
		if observations[i].role == running.Service {
			observations[i].verdict = worse(observations[i].verdict, serviceVerdict)
			observations[i].lastLoss = w.history.lastLoss
		}
	}

	isProven := w.history.updateFinished && containersVerdict == healthy
	w.recordUnproven(observations, isProven)
	return observations
}

// observeCurrentPods checks each container of the current pods. It also returns the effect of the containers on
// the whole service, which is starting if any of them is broken, and healthy otherwise.
func (w *workload) observeCurrentPods(readiness verdict, now time.Time) (observations []observation, effect verdict) {
	effect = healthy
	check := func(ctr podContainer) verdict {
		result := w.checkContainer(ctr, readiness, now)
		if result != healthy {
			effect = worse(effect, starting("%s", result.reason))
		}
		return result
	}

	// Missing pods have no observations of their own, so they are added to the total of the first pod.
	uncounted := w.missingPods()
	for _, p := range w.current {
		observations = append(observations, observePod(p, 1+uncounted, check)...)
		uncounted = 0
	}
	return observations, effect
}

// healthyObservations returns the observations of a service that is healthy as a whole. Only the images of the
// ready pods are reported as healthy. The images of the other pods are reported as present, since those pods
// prove nothing.
func (w *workload) healthyObservations(ready map[*pod]bool) (observations []observation) {
	// The pods that are not ready or are missing are added to the total of the first ready pod.
	uncounted := len(w.current) - len(ready) + w.missingPods()
	for _, p := range w.current {
		if ready[p] {
			observations = append(observations, observePod(p, 1+uncounted, alwaysHealthy)...)
			uncounted = 0
			continue
		}

		notReady := func(podContainer) verdict { return starting("%s is not ready", p.ref()) }
		observations = append(observations, withRole(running.Present, observePod(p, notCounted, notReady))...)
	}
	return observations
}

// checkContainer returns healthy if nothing is wrong with the container itself, even if its pod is not ready.
// readiness is the verdict of evaluateReadiness on the whole service.
func (w *workload) checkContainer(ctr podContainer, readiness verdict, now time.Time) verdict {
	result := worse(w.history.checkStartError(ctr, now), w.history.checkCrashes(ctr, len(w.current), now))
	if readiness == healthy || result != healthy {
		return result
	}

	// The service has too few ready pods. The container fails if it has stopped being ready, or has run out of
	// time to become ready.
	var started time.Time
	if ctr.State.Running != nil {
		started = ctr.State.Running.StartedAt
	}
	maxUnreadyTime := 2 * w.history.grace
	return worse(ctr.checkLostReadiness(now, maxUnreadyTime), w.checkDeadline(started))
}

// checkDeadline returns a failing verdict if the workload is a Deployment that has exceeded its progress
// deadline, and healthy otherwise. It does not fail a container that has started after the deadline, since
// that container may have pulled a fixed image. containerStarted is zero if no container runs.
func (w *workload) checkDeadline(containerStarted time.Time) verdict {
	c := w.controller
	if c == nil || !c.isObserved() {
		return healthy
	}

	progress := c.Status.Conditions.get("Progressing")
	if progress.Reason != "ProgressDeadlineExceeded" || containerStarted.After(progress.LastTransitionTime) {
		return healthy
	}

	detail := c.Status.Conditions.get("ReplicaFailure").Message
	var unknownStart time.Time
	return failing(unknownStart, "%s: %s", w.ref, joinReason(progress.Reason, detail))
}

// evaluateReadiness returns the current pods that are ready, and a verdict that is healthy if enough pods are
// ready. It also sets w.history.updateFinished when the update has finished. updateVerdict is the result of
// checkUpdate.
//
// Until the update has finished, all pods must be ready. After that, a quarter of the pods may be unready, as
// during the rolling update of a Deployment. New pods that are still starting are left out of that count.
func (w *workload) evaluateReadiness(now time.Time, updateVerdict verdict) (ready map[*pod]bool, _ verdict) {
	ctrl := cmp.Or(w.controller, &controller{})
	minReadyTime := time.Duration(ctrl.Spec.MinReadySeconds) * time.Second

	ready = map[*pod]bool{}
	worst := healthy
	unready := 0
	for _, p := range w.current {
		result := p.checkReadiness(now, minReadyTime)
		worst = worse(worst, result)
		if result == healthy {
			ready[p] = true
		} else if !p.isNew(now) {
			unready++
		}
	}
	if w.missingPods() > 0 {
		replicaFailure := ctrl.Status.Conditions.get("ReplicaFailure")
		detail := joinReason(replicaFailure.Reason, replicaFailure.Message)
		reason := joinReason(w.ref.String()+" has not created all its pods", detail)
		worst = worse(worst, starting("%s", reason))
	}

	// The update has finished if the old pods are replaced, and either all pods are ready or the Deployment
	// itself reports that it has finished.
	reportsFinished := len(ready) > 0 && ctrl.Status.Conditions.get("Progressing").Reason == "NewReplicaSetAvailable"
	newPodsAreUp := worst == healthy || reportsFinished
	if updateVerdict == healthy && newPodsAreUp {
		w.history.updateFinished = true
	}

	// With at least three ready pods for each unready pod, at most a quarter is unready.
	threeQuartersReady := len(ready) > 0 && 3*unready <= len(ready)
	if w.history.updateFinished && threeQuartersReady {
		return ready, healthy
	}
	return ready, worst
}

// checkUpdate returns healthy if the workload has replaced its old pods by pods of the newest template.
// Otherwise it returns a starting verdict.
func (w *workload) checkUpdate() verdict {
	c := w.controller
	switch {
	case c == nil:
		return w.checkSameImages()
	case !c.isObserved():
		return starting("%s has not begun its update", w.ref)
	case c.Spec.Paused:
		// A paused Deployment gives a new template no revision, so its old pods look current.
		return starting("%s is paused", w.ref)
	case len(w.old) > w.keptOldPods():
		return starting("%s still has old pods", w.ref)
	}
	return healthy
}

// checkSameImages replaces checkUpdate for a workload whose owner the reporter does not read. It assumes that
// the update has finished if the containers with the same name have the same image in all pods.
func (w *workload) checkSameImages() verdict {
	images := map[string]string{} // by the container's name
	for _, p := range w.current {
		for _, c := range slices.Concat(p.Spec.InitContainers, p.Spec.Containers) {
			if other, ok := images[c.Name]; ok && other != c.Image {
				return starting("the pods of %s have different images", w.ref)
			}
			images[c.Name] = c.Image
		}
	}
	return healthy
}

// recordUnproven stores in the history what to report if the service is stopped or deleted now. An image is
// unproven if the service has not shown that it runs well. Such an image remains "starting", because stopping
// the service must not make it look healthy.
//
// It stores nothing, and clears what was stored, in three cases:
//
//   - isProven is true: the update has finished, and no container is broken.
//   - The workload has no controller.
//   - Kubernetes has not processed the controller's newest spec yet.
func (w *workload) recordUnproven(observations []observation, isProven bool) {
	h := w.history
	h.unproven = nil
	if isProven || w.controller == nil || !w.controller.isObserved() {
		return
	}

	stopped := starting("%s was stopped before it became ready", w.ref)
	for _, obs := range observations {
		h.unproven = append(h.unproven, observation{
			image:    obs.image,
			verdict:  stopped,
			workload: w.ref,
			role:     running.Stopped,
			byDigest: obs.byDigest,
		})
	}
}

// evaluateStopped returns the observations of a service that has no current pod and needs none, for example
// because it is scaled to zero. The images of its template are healthy, unless recordUnproven has stored them
// as unproven. A service without a controller has no known template, so only stored observations are returned
// for it.
func (w *workload) evaluateStopped() []observation {
	if w.controller == nil || w.history.unproven != nil {
		return slices.Clone(w.history.unproven)
	}
	return withRole(running.Stopped, observePod(w.templatePod(), notCounted, alwaysHealthy))
}
