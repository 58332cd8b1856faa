package kubereport

import (
	"cmp"
	"slices"
	"time"

	"github.com/fanout-io/fanout/internal/rules/running"
)

// evaluateService judges pods that should keep running. A container fails only its own image, but holds up all others.
func (w *workload) evaluateService(now time.Time) (observations []observation) {
	h, missing := w.history, w.missingPods()
	if len(w.current) == 0 && missing == 0 {
		return w.evaluateStopped()
	}
	update := w.checkUpdate()
	ready, readiness := w.checkReadiness(now, update)
	doubt := healthy
	uncounted := missing
	for _, p := range w.current {
		observations = append(observations, observePod(p, 1+uncounted, func(in podContainer) verdict {
			v := w.checkContainer(in, readiness, now)
			if v != healthy {
				doubt = worse(doubt, starting("%s", v.reason))
			}
			return v
		})...)
		uncounted = 0
	}
	whole := worse(worse(h.checkLostPods(w.endedCurrent, now), doubt), worse(update, readiness))
	switch {
	case len(w.current) == 0:
		observations = observePod(w.templatePod(), missing, func(podContainer) verdict { return worse(whole, w.checkDeadline(time.Time{})) })
	case whole == healthy:
		observations = w.healthyObservations(ready)
	}
	for i := range observations {
		if observations[i].role == running.Service {
			observations[i].verdict = worse(observations[i].verdict, whole)
			observations[i].lastLoss = h.lastLoss
		}
	}
	w.recordUnproven(observations, h.updateFinished && doubt == healthy)
	return observations
}

// healthyObservations returns the observations of a service that is healthy as a whole. Only the images of the
// ready pods are reported as healthy. The images of the other pods are reported as present, since those pods
// prove nothing.
func (w *workload) healthyObservations(ready map[*pod]bool) (observations []observation) {
	// The pods that are not ready or are missing are added to the total of the first ready pod.
	uncounted := len(w.current) - len(ready) + w.missingPods()
	for _, p := range w.current {
		if ready[p] {
			observations = append(observations, observePod(p, 1+uncounted, func(podContainer) verdict { return healthy })...)
			uncounted = 0
			continue
		}

		notReady := func(podContainer) verdict { return starting("%s is not ready", p.ref()) }
		observations = append(observations, withRole(running.Present, observePod(p, 0, notReady))...)
	}
	return observations
}

// checkContainer returns healthy if nothing is wrong with the container itself, even if its pod is not ready.
// readiness is the verdict of checkReadiness on the whole service.
func (w *workload) checkContainer(ctr podContainer, readiness verdict, now time.Time) verdict {
	h := w.history
	v := worse(h.checkStartError(ctr, now), h.checkCrashes(ctr, len(w.current), now))
	if readiness == healthy || v != healthy {
		return v
	}
	var started time.Time
	if runs := ctr.State.Running; runs != nil {
		started = runs.StartedAt
	}
	return worse(ctr.checkLostReadiness(now, 2*h.grace), w.checkDeadline(started))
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
	return failing(time.Time{}, "%s: %s", w.ref, joinReason(progress.Reason, c.Status.Conditions.get("ReplicaFailure").Message))
}

// checkReadiness returns the pods that are ready, and whether they are enough. All must be, until the update has finished. After
// that, a quarter may be missing, as during an update of a Deployment, and pods that are just being added do not count.
func (w *workload) checkReadiness(now time.Time, update verdict) (ready map[*pod]bool, _ verdict) {
	c := cmp.Or(w.controller, &controller{})
	ready = map[*pod]bool{}
	all := healthy
	unready := 0
	for _, p := range w.current {
		v := p.checkReadiness(now, time.Duration(c.Spec.MinReadySeconds)*time.Second)
		all = worse(all, v)
		if v == healthy {
			ready[p] = true
		} else if !p.isNew(now) {
			unready++
		}
	}
	if w.missingPods() > 0 {
		refused := c.Status.Conditions.get("ReplicaFailure")
		all = worse(all, starting("%s", joinReason(w.ref.String()+" has not created all its pods", joinReason(refused.Reason, refused.Message))))
	}
	saysFinished := len(ready) > 0 && c.Status.Conditions.get("Progressing").Reason == "NewReplicaSetAvailable"
	if update == healthy && (all == healthy || saysFinished) {
		w.history.updateFinished = true
	}
	if w.history.updateFinished && len(ready) > 0 && 3*unready <= len(ready) {
		return ready, healthy
	}
	return ready, all
}

// checkUpdate returns healthy if the workload has replaced its old pods by pods of the newest template.
// Otherwise it returns a starting verdict.
func (w *workload) checkUpdate() verdict {
	switch c := w.controller; {
	case c == nil:
		return w.checkSameImages()
	case !c.isObserved():
		return starting("%s has not begun its update", w.ref)
	case c.Spec.Paused: // it gives a new template no revision, so its pods look current
		return starting("%s is paused", w.ref)
	case len(w.old) > w.keptOldPods():
		return starting("%s still has old pods", w.ref)
	}
	return healthy
}

// checkSameImages replaces checkUpdate for a workload whose owner the reporter does not read. It assumes that
// the update has finished if the containers with the same name have the same image in all pods.
func (w *workload) checkSameImages() verdict {
	images := map[string]string{}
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

// recordUnproven stores in the history what to report if the service is stopped or deleted now. Unless
// isProven is true, the service has never been ready or has a broken container. Its images then remain
// starting, because stopping the service must not make them look healthy.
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
	if w.controller == nil || w.history.unproven != nil {
		return slices.Clone(w.history.unproven)
	}
	return withRole(running.Stopped, observePod(w.templatePod(), 0, func(podContainer) verdict { return healthy }))
}
