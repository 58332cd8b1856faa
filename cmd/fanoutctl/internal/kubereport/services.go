package kubereport

import (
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
// w.controller is the object that owns the pods. It is nil if there is none, or the reporter does not read its kind.
//
// observePod(p, n, check) returns one observation for each container of the pod p. Their verdicts come from check,
// and n is the total.

// evaluateService returns the observations of a service, and updates its history.
//
// It first checks each container, and then the service as a whole. A broken container fails only its own
// image. But the service is then not healthy, so all its other images are reported as "starting".
func (w *workload) evaluateService(now time.Time) []observation {
	if len(w.current) == 0 && w.missingPods() == 0 {
		return w.evaluateStopped()
	}

	updateVerdict := w.checkUpdate()
	pods := w.checkPods(now)
	if updateVerdict == healthy && w.areNewPodsUp(pods) {
		w.history.updateFinished = true
	}
	readinessVerdict := w.checkEnoughReady(pods)

	checked, containersVerdict := w.observeCurrentPods(readinessVerdict, now)

	// Combine the verdicts on the whole service. If two are equally bad, the first in this order provides the
	// reason.
	serviceVerdict := w.history.checkLostPods(w.endedCurrent, now)
	serviceVerdict = worse(serviceVerdict, containersVerdict)
	serviceVerdict = worse(serviceVerdict, worse(updateVerdict, readinessVerdict))

	var observations []observation
	switch {
	case len(w.current) == 0:
		observations = w.observeTemplate(serviceVerdict)
	case serviceVerdict == healthy:
		observations = w.observeHealthyService(pods.ready)
	default:
		observations = checked
	}
	w.applyServiceVerdict(observations, serviceVerdict)

	isProven := w.history.updateFinished && containersVerdict == healthy
	w.recordUnproven(observations, isProven)
	return observations
}

// applyServiceVerdict makes sure that no image in service is in a better state than the service as a whole. It
// also passes on when the service last lost a pod or crashed repeatedly, because a rollout measures from then
// how long the image stays healthy.
func (w *workload) applyServiceVerdict(observations []observation, serviceVerdict verdict) {
	for i := range observations {
		if observations[i].role == running.Service {
			observations[i].verdict = worse(observations[i].verdict, serviceVerdict)
			observations[i].lastLoss = w.history.lastLoss
		}
	}
}

// observeTemplate returns the observations of a service that has not created any current pod yet. Its template
// provides the images.
func (w *workload) observeTemplate(serviceVerdict verdict) []observation {
	var notStarted time.Time
	result := worse(serviceVerdict, w.checkDeadline(notStarted))
	return observePod(w.templatePod(), w.missingPods(), func(podContainer) verdict { return result })
}

// observeCurrentPods checks each container of the current pods. It also returns the effect of the containers on
// the whole service, which is starting if any of them is broken, and healthy otherwise.
func (w *workload) observeCurrentPods(readiness verdict, now time.Time) (observations []observation, effect verdict) {
	// The effect is collected during the checks, because observePod may replace a verdict in its observation.
	effect = healthy
	check := func(ctr podContainer) verdict {
		result := w.checkContainer(ctr, readiness, now)
		if effect == healthy && result != healthy {
			effect = starting("%s", result.reason)
		}
		return result
	}

	for i, p := range w.current {
		total := 1
		if i == 0 {
			total += w.missingPods() // they have no observations of their own
		}
		observations = append(observations, observePod(p, total, check)...)
	}
	return observations, effect
}

// observeHealthyService returns the observations of a service that is healthy as a whole. Some of its pods may
// still not be ready. They prove nothing, so their images are reported as present, and not as healthy.
func (w *workload) observeHealthyService(ready map[*pod]bool) (observations []observation) {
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
// readiness is the verdict of checkEnoughReady on the whole service.
func (w *workload) checkContainer(ctr podContainer, readiness verdict, now time.Time) verdict {
	result := worse(w.history.checkStartError(ctr, now), w.history.checkCrashes(ctr, len(w.current), now))
	if result != healthy {
		return result
	}
	if readiness == healthy {
		return healthy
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

// podReadiness is the readiness of the current pods of a service.
type podReadiness struct {
	ready map[*pod]bool
	// unready is the number of pods that are not ready, without new pods that are still starting.
	unready int
	// worst is healthy if all pods exist and are ready. Otherwise it is starting.
	worst verdict
}

// checkPods checks which of the current pods are ready, and whether any are missing.
func (w *workload) checkPods(now time.Time) podReadiness {
	var minReadyTime time.Duration
	if w.controller != nil {
		minReadyTime = time.Duration(w.controller.Spec.MinReadySeconds) * time.Second
	}

	pods := podReadiness{ready: map[*pod]bool{}, worst: healthy}
	for _, p := range w.current {
		result := p.checkReadiness(now, minReadyTime)
		pods.worst = worse(pods.worst, result)
		if result == healthy {
			pods.ready[p] = true
		} else if !p.isNew(now) {
			pods.unready++
		}
	}

	if w.missingPods() > 0 { // only a workload with a controller can miss pods
		replicaFailure := w.controller.Status.Conditions.get("ReplicaFailure")
		detail := joinReason(replicaFailure.Reason, replicaFailure.Message)
		reason := joinReason(w.ref.String()+" has not created all its pods", detail)
		pods.worst = worse(pods.worst, starting("%s", reason))
	}
	return pods
}

// areNewPodsUp reports whether enough current pods are ready for the update to finish. All must be ready, unless
// the Deployment itself reports that it has finished. Then one is enough.
func (w *workload) areNewPodsUp(pods podReadiness) bool {
	if pods.worst == healthy {
		return true
	}
	if w.controller == nil || len(pods.ready) == 0 {
		return false
	}
	return w.controller.Status.Conditions.get("Progressing").Reason == "NewReplicaSetAvailable"
}

// checkEnoughReady returns healthy if enough pods are ready. Until the update has finished, all pods must be
// ready. After that, a quarter of them may be unready, as during the rolling update of a Deployment.
func (w *workload) checkEnoughReady(pods podReadiness) verdict {
	threeQuartersReady := len(pods.ready) > 0 && len(pods.ready) >= 3*pods.unready
	if w.history.updateFinished && threeQuartersReady {
		return healthy
	}
	return pods.worst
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

// checkSameImages replaces checkUpdate for a workload whose owner the reporter does not read. The update has finished
// if all pods are of one revision, or if their containers with the same name have the same image.
//
// A service mesh injects a sidecar when a pod is created, so the pods of one template may have different versions of
// it. That is why the revision comes first, and why the comparison leaves out the containers that are marked as sidecars.
func (w *workload) checkSameImages() verdict {
	if w.hasOneRevision() {
		return healthy
	}

	images := map[string]string{} // by the container's name
	for _, p := range w.current {
		for _, c := range p.Spec.withoutSidecars() {
			if other, ok := images[c.Name]; ok && other != c.Image {
				return starting("the pods of %s have different images", w.ref)
			}
			images[c.Name] = c.Image
		}
	}
	return healthy
}

// hasOneRevision reports whether all current pods are known to come from the same template.
func (w *workload) hasOneRevision() bool {
	for _, p := range w.current {
		if p.revision() == "" || p.revision() != w.current[0].revision() {
			return false
		}
	}
	return true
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
// as unproven.
func (w *workload) evaluateStopped() []observation {
	if w.history.unproven != nil {
		return slices.Clone(w.history.unproven)
	}
	if w.controller == nil {
		return nil // the template is not known
	}
	return withRole(running.Stopped, observePod(w.templatePod(), notCounted, alwaysHealthy))
}
