package kubereport

import (
	"slices"
	"time"
)

// workload is the pods of one owner.
type workload struct {
	ref ref
	// controller is nil if the reporter does not read the owner's kind, and for a pod without an owner.
	controller *controller
	labels     map[string]string
	// current pods have the newest template, and old ones an earlier one. leaving pods were deleted, but still run.
	current, old, leaving, ended []*pod
	// superseded means that a later Job of the same CronJob has ended.
	superseded bool
	findings   []finding
}

// findWorkloads gives each pod to its owner.
func findWorkloads(all *objects) (list []*workload) {
	byRef := map[ref]*workload{}
	add := func(w *workload) {
		byRef[w.ref] = w
		list = append(list, w)
	}
	for _, c := range all.controllers {
		add(&workload{ref: c.ref(), controller: &c, labels: c.Metadata.Labels})
	}
	markSuperseded(list)
	replicaSets := map[ref]object{}
	for _, set := range all.replicaSets {
		replicaSets[set.ref()] = set
	}

	for _, p := range all.pods {
		owner := p.owner()
		set, inSet := replicaSets[owner]
		if inSet {
			owner = set.owner()
		}
		if byRef[owner] == nil {
			add(&workload{ref: owner, labels: p.Metadata.Labels})
		}
		switch w := byRef[owner]; {
		case p.hasEnded():
			w.ended = append(w.ended, &p)
		case p.isDeleted():
			w.leaving = append(w.leaving, &p)
		case w.controller == nil || w.controller.isCurrent(&p, set):
			w.current = append(w.current, &p)
		default:
			w.old = append(w.old, &p)
		}
	}
	return list
}

// isObserved reports whether the status is about the newest specification.
func (c *controller) isObserved() bool { return c.Status.ObservedGeneration >= c.Metadata.Generation }

// isCurrent reports whether a pod is known to have the newest template.
func (c *controller) isCurrent(p *pod, replicaSet object) bool {
	switch {
	case c.Kind == kindJob:
		return true
	case !c.isObserved():
		return false
	case c.Kind == kindDeployment:
		return replicaSet.Metadata.Annotations.Revision == c.Metadata.Annotations.Revision
	case c.Kind == kindStatefulSet:
		return p.Metadata.Labels["controller-revision-hash"] == c.Status.UpdateRevision
	}
	// After a rollback, a DaemonSet keeps the pods of an earlier generation that have the same template.
	return p.Metadata.Labels["pod-template-generation"] == c.Metadata.Annotations.TemplateGeneration ||
		c.Status.UpdatedNumberScheduled >= c.Status.DesiredNumberScheduled
}

// missing returns how many current pods the workload lacks.
func (w *workload) missing() int {
	c := w.controller
	switch {
	case c == nil || c.isDeleted():
		return 0
	case c.Kind != kindDaemonSet:
		return max(0, c.Spec.Replicas-len(w.current))
	case !c.isObserved():
		return max(1, c.Status.DesiredNumberScheduled)
	}
	return max(0, c.Status.DesiredNumberScheduled-len(w.current))
}

func (w *workload) judge(now time.Time) (found []finding) {
	for _, p := range slices.Concat(w.old, w.leaving) {
		for _, in := range p.instances() {
			f := in.finding(starting("%s", explain(p.ref().String()+" is outdated", in.State.Waiting.Reason)))
			f.onlyPresent = true
			found = append(found, f)
		}
	}
	switch {
	case w.controller != nil && w.ref.Kind == kindJob:
		return append(found, w.judgeJob(now)...)
	case w.ref.Kind == kindPod && len(w.ended) > 0:
		return judgeEndedPod(w.ended[0], now)
	}
	return append(found, w.judgeService(now)...)
}

// judgeService judges pods that should keep running. A container fails only its own image, but holds up all others.
func (w *workload) judgeService(now time.Time) (found []finding) {
	var atLeast time.Duration
	if w.controller != nil {
		atLeast = time.Duration(w.controller.Spec.MinReadySeconds) * time.Second
	}
	containers, pods := healthy, healthy
	for _, p := range w.current {
		pods = worse(pods, p.readiness(now, atLeast))
		for _, in := range p.instances() {
			if v := in.judge(now); v != healthy {
				containers = worse(containers, starting("%s", v.reason))
			}
		}
	}
	whole := worse(worse(containers, pods), w.update())

	missing := w.missing()
	if len(w.current) == 0 && missing > 0 {
		return judgePod(w.template(), missing, func(instance) verdict { return whole })
	}
	for _, p := range w.current {
		found = append(found, judgePod(p, 1+missing, func(in instance) verdict { return worse(in.judge(now), whole) })...)
		missing = 0
	}
	return found
}

// template returns a pod that stands for those which the workload has not created.
func (w *workload) template() *pod { return &pod{Spec: w.controller.Spec.Template.Spec} }

// judgePod returns a finding for each container. The pod stands for total pods, once for each of its images.
func judgePod(p *pod, total int, judge func(instance) verdict) (found []finding) {
	for _, in := range p.instances() {
		f := in.finding(judge(in))
		if !slices.ContainsFunc(found, func(other finding) bool { return other.image == f.image }) {
			f.total = uint32(total)
		}
		if f.total > 0 && p.Status.Conditions.get("Ready").isTrue() {
			f.ready = 1
		}
		found = append(found, f)
	}
	return found
}

// update is healthy if the workload has all its pods, and no old one.
func (w *workload) update() verdict {
	c := w.controller
	if c == nil {
		return w.sameImages()
	}
	refused := c.Status.Conditions.get("ReplicaFailure")
	switch hasOld := len(w.old) > 0; {
	case !c.isObserved():
		return starting("%s has not begun its update", w.ref)
	case c.Spec.Paused: // it gives a new template no revision, so its pods look current
		return starting("%s is paused", w.ref)
	case c.Status.Conditions.get("Progressing").Reason == "ProgressDeadlineExceeded":
		return failing(time.Time{}, "%s: %s", w.ref, explain("ProgressDeadlineExceeded", refused.Message))
	case refused.isTrue():
		return starting("%s: %s", w.ref, explain(refused.Reason, refused.Message))
	case hasOld && c.Spec.UpdateStrategy.Type == "OnDelete":
		return starting("%s has the strategy OnDelete: delete its old pods", w.ref)
	case hasOld && c.Spec.UpdateStrategy.RollingUpdate.Partition > 0:
		return starting("%s keeps old pods: lower its partition", w.ref)
	case hasOld:
		return starting("%s still has old pods", w.ref)
	case w.missing() > 0:
		return starting("%s has not created all its pods", w.ref)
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
