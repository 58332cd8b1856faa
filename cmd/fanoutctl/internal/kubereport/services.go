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

// healthyObservations returns the findings on a healthy service. The pods that are not ready are counted, but prove nothing.
func (w *workload) healthyObservations(ready map[*pod]bool) (observations []observation) {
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

// checkContainer is healthy if nothing is wrong with the container itself. Its pod may not be ready.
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

// checkDeadline fails a Deployment that has missed its deadline. A container that has started since may have pulled the fix.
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

// checkUpdate is healthy if the workload has replaced its old pods.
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

// checkSameImages guesses whether an unknown owner has finished its update: containers of one name then have one image.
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

// recordUnproven remembers the images of a service that has not been ready, or that crashes. To stop it does not make them good.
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

// evaluateStopped returns the images of a service that has no current pod, and wants none.
func (w *workload) evaluateStopped() []observation {
	if w.controller == nil || w.history.unproven != nil {
		return slices.Clone(w.history.unproven)
	}
	return withRole(running.Stopped, observePod(w.templatePod(), 0, func(podContainer) verdict { return healthy }))
}
