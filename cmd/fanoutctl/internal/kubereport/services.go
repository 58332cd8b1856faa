package kubereport

import (
	"cmp"
	"slices"
	"time"

	"github.com/fanout-io/fanout/internal/rules/running"
)

// judgeService judges pods that should keep running. A container fails only its own image, but holds up all others.
func (w *workload) judgeService(now time.Time) (found []observation) {
	h, missing := w.history, w.missing()
	if len(w.current) == 0 && missing == 0 {
		return w.judgeStopped()
	}
	update := w.update()
	ready, readiness := w.readiness(now, update)
	doubt := healthy
	uncounted := missing
	for _, p := range w.current {
		found = append(found, judgePod(p, 1+uncounted, func(in instance) verdict {
			v := w.judgeContainer(in, readiness, now)
			if v != healthy {
				doubt = worse(doubt, starting("%s", v.reason))
			}
			return v
		})...)
		uncounted = 0
	}
	whole := worse(worse(h.losses(w.endedCurrent, now), doubt), worse(update, readiness))
	switch {
	case len(w.current) == 0:
		found = judgePod(w.template(), missing, func(instance) verdict { return worse(whole, w.overdue(time.Time{})) })
	case whole == healthy:
		found = w.judgeByReady(ready)
	}
	for i := range found {
		if found[i].role == running.Service {
			found[i].verdict = worse(found[i].verdict, whole)
			found[i].lastLoss = h.lastLoss
		}
	}
	w.noteUnproven(found, h.finished && doubt == healthy)
	return found
}

// judgeByReady returns the findings on a healthy service. The pods that are not ready are counted, but prove nothing.
func (w *workload) judgeByReady(ready map[*pod]bool) (found []observation) {
	others := len(w.current) - len(ready) + w.missing()
	for _, p := range w.current {
		if ready[p] {
			found = append(found, judgePod(p, 1+others, func(instance) verdict { return healthy })...)
			others = 0
			continue
		}
		notReady := func(instance) verdict { return starting("%s is not ready", p.ref()) }
		found = append(found, as(running.Present, judgePod(p, 0, notReady))...)
	}
	return found
}

// judgeContainer is healthy if nothing is wrong with the container itself. Its pod may not be ready.
func (w *workload) judgeContainer(in instance, readiness verdict, now time.Time) verdict {
	h := w.history
	v := worse(h.startError(in, now), h.crashes(in, len(w.current), now))
	if readiness == healthy || v != healthy {
		return v
	}
	var started time.Time
	if runs := in.State.Running; runs != nil {
		started = runs.StartedAt
	}
	return worse(in.lostReadiness(now, 2*h.grace), w.overdue(started))
}

// overdue fails a Deployment that has missed its deadline. A container that has started since may have pulled the fix.
func (w *workload) overdue(started time.Time) verdict {
	c := w.controller
	if c == nil || !c.isObserved() {
		return healthy
	}
	progress := c.Status.Conditions.get("Progressing")
	if progress.Reason != "ProgressDeadlineExceeded" || started.After(progress.LastTransitionTime) {
		return healthy
	}
	return failing(time.Time{}, "%s: %s", w.ref, explain(progress.Reason, c.Status.Conditions.get("ReplicaFailure").Message))
}

// readiness returns the pods that are ready, and whether they are enough. All must be, until the update has finished. After
// that, a quarter may be missing, as during an update of a Deployment, and pods that are just being added do not count.
func (w *workload) readiness(now time.Time, update verdict) (ready map[*pod]bool, _ verdict) {
	c := cmp.Or(w.controller, &controller{})
	ready = map[*pod]bool{}
	all := healthy
	unready := 0
	for _, p := range w.current {
		v := p.readiness(now, time.Duration(c.Spec.MinReadySeconds)*time.Second)
		all = worse(all, v)
		if v == healthy {
			ready[p] = true
		} else if !p.isNew(now) {
			unready++
		}
	}
	if w.missing() > 0 {
		refused := c.Status.Conditions.get("ReplicaFailure")
		all = worse(all, starting("%s", explain(w.ref.String()+" has not created all its pods", explain(refused.Reason, refused.Message))))
	}
	saysFinished := len(ready) > 0 && c.Status.Conditions.get("Progressing").Reason == "NewReplicaSetAvailable"
	if update == healthy && (all == healthy || saysFinished) {
		w.history.finished = true
	}
	if w.history.finished && len(ready) > 0 && 3*unready <= len(ready) {
		return ready, healthy
	}
	return ready, all
}

// update is healthy if the workload has replaced its old pods.
func (w *workload) update() verdict {
	switch c := w.controller; {
	case c == nil:
		return w.sameImages()
	case !c.isObserved():
		return starting("%s has not begun its update", w.ref)
	case c.Spec.Paused: // it gives a new template no revision, so its pods look current
		return starting("%s is paused", w.ref)
	case len(w.old) > w.keptOld():
		return starting("%s still has old pods", w.ref)
	}
	return healthy
}

// sameImages guesses whether an unknown owner has finished its update: containers of one name then have one image.
func (w *workload) sameImages() verdict {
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

// noteUnproven remembers the images of a service that has not been ready, or that crashes. To stop it does not make them good.
func (w *workload) noteUnproven(found []observation, isProven bool) {
	h := w.history
	h.unproven = nil
	if isProven || w.controller == nil || !w.controller.isObserved() {
		return
	}
	stopped := starting("%s was stopped before it became ready", w.ref)
	for _, f := range found {
		h.unproven = append(h.unproven, observation{
			image:    f.image,
			verdict:  stopped,
			workload: w.ref,
			role:     running.Stopped,
			byDigest: f.byDigest,
		})
	}
}

// judgeStopped returns the images of a service that has no current pod, and wants none.
func (w *workload) judgeStopped() []observation {
	if w.controller == nil || w.history.unproven != nil {
		return slices.Clone(w.history.unproven)
	}
	return as(running.Stopped, judgePod(w.template(), 0, func(instance) verdict { return healthy }))
}
