package kubereport

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/rules/running"
)

// workload is the set of pods that have the same owner, such as a Deployment or a Job. A pod without an owner
// is a workload of its own.
//
// In each round of the reporter, findWorkloads builds the workloads, and evaluate turns each into
// observations. An observation is the verdict (healthy, starting or failing) on the image of one container.
// Its role says how the workload uses the image: as a service whose pods should keep running, as a job, or
// only as "present" in a pod that proves nothing about the image's health.
type workload struct {
	// ref is the kind, namespace and name of the owner. It is not the ref of an image.
	ref ref
	// controller is the owner's object: its spec with the pod template, and its status. It is nil if the
	// reporter does not read the owner's kind, or the pod has no owner.
	controller *controller
	// labels are the labels of the controller, or of the first pod if controller is nil.
	labels map[string]string

	// Each pod is in exactly one of these lists.
	current     []*pod // pods of the newest template
	old         []*pod // pods of an earlier template
	terminating []*pod // pods that were deleted, but still run
	ended       []*pod // pods that have succeeded or failed

	// endedCurrent are the pods in ended that have the newest template.
	endedCurrent []*pod
	// superseded is true for a Job if a later Job of the same CronJob has ended.
	superseded bool

	// tracker.buildReport sets these fields.
	history      *history
	observations []observation
}

// findWorkloads groups the pods by their owners. Each controller gets a workload, even if it has no pods.
func findWorkloads(all *objects) (workloads []*workload) {
	byRef := map[ref]*workload{}
	for _, c := range all.controllers {
		w := &workload{ref: c.ref(), controller: &c, labels: c.Metadata.Labels}
		byRef[w.ref] = w
		workloads = append(workloads, w)
	}
	// markSuperseded accepts only workloads with a controller, so it must run before the others are added.
	markSuperseded(workloads)

	replicaSets := map[ref]object{}
	for _, replicaSet := range all.replicaSets {
		replicaSets[replicaSet.ref()] = replicaSet
	}

	for _, p := range all.pods {
		// The pods of a Deployment belong to it through a ReplicaSet.
		owner := p.owner()
		replicaSet, inSet := replicaSets[owner]
		if inSet {
			owner = replicaSet.owner()
		}

		w := byRef[owner]
		if w == nil {
			w = &workload{ref: owner, labels: p.Metadata.Labels}
			byRef[owner] = w
			workloads = append(workloads, w)
		}
		w.addPod(&p, replicaSet)
	}
	return workloads
}

// addPod puts a pod into the workload's lists. replicaSet is the pod's ReplicaSet, or the zero object.
func (w *workload) addPod(p *pod, replicaSet object) {
	// Without a controller there is no template to compare with, so each pod counts as current.
	isCurrent := w.controller == nil || w.controller.isCurrent(p, replicaSet)
	switch {
	case p.hasEnded():
		w.ended = append(w.ended, p)
		if isCurrent {
			w.endedCurrent = append(w.endedCurrent, p)
		}
	case p.isDeleted():
		w.terminating = append(w.terminating, p)
	case isCurrent:
		w.current = append(w.current, p)
	default:
		w.old = append(w.old, p)
	}
}

// isObserved reports whether Kubernetes has processed the controller's newest spec, so that its status is up
// to date. The word comes from Kubernetes' observedGeneration, and is unrelated to the type observation.
func (c *controller) isObserved() bool { return c.Status.ObservedGeneration >= c.Metadata.Generation }

// isCurrent reports whether a pod is known to have the controller's newest template. replicaSet is the
// ReplicaSet of the pod, which only the pods of a Deployment need.
func (c *controller) isCurrent(p *pod, replicaSet object) bool {
	switch {
	case c.Kind == kindJob:
		return true // a Job gets no new template
	case !c.isObserved():
		return false // the revisions below may still be those of the previous template
	case c.Kind == kindDeployment:
		return replicaSet.Metadata.Annotations.Revision == c.Metadata.Annotations.Revision
	case c.Kind == kindStatefulSet:
		return p.Metadata.Labels["controller-revision-hash"] == c.Status.UpdateRevision
	}

	// The controller is a DaemonSet. After a rollback, a DaemonSet keeps the pods of an earlier generation if
	// they have the same template. So a pod of another generation is current, too, if the status counts all
	// pods as updated.
	hasNewestGeneration := p.Metadata.Labels["pod-template-generation"] == c.Metadata.Annotations.TemplateGeneration
	allPodsAreUpdated := c.Status.UpdatedNumberScheduled >= c.Status.DesiredNumberScheduled
	return hasNewestGeneration || allPodsAreUpdated
}

// missingPods returns how many pods of the newest template the workload still has to create.
func (w *workload) missingPods() int {
	c := w.controller
	if c == nil || c.isDeleted() {
		return 0
	}

	desired := c.Spec.Replicas
	if c.Kind == kindDaemonSet {
		desired = c.Status.DesiredNumberScheduled
		if !c.isObserved() {
			// The status is out of date, so at least one pod is assumed.
			return max(1, desired)
		}
	}
	return max(0, desired-len(w.current)-w.keptOldPods())
}

// keptOldPods returns how many old pods the controller's update strategy does not replace. Kubernetes' own
// tools treat an update as finished although such pods remain. The workload must have a controller.
func (w *workload) keptOldPods() int {
	strategy := w.controller.Spec.UpdateStrategy
	switch {
	case !w.controller.isObserved():
		return 0
	case strategy.Type == "OnDelete":
		return len(w.old) // a pod is replaced only when somebody deletes it
	default:
		// A StatefulSet does not replace the pods whose numbers are below its partition.
		return min(len(w.old), strategy.RollingUpdate.Partition)
	}
}

// templateID returns a string that changes when the workload gets a new pod template. It is empty if the
// template is not known.
func (w *workload) templateID() string {
	if c := w.controller; c != nil {
		// A Deployment or a DaemonSet numbers its templates in an annotation, and a StatefulSet names its template
		// in UpdateRevision. The UID changes if the controller is created again.
		return fmt.Sprint(c.Metadata.UID, c.Metadata.Annotations, c.Status.UpdateRevision)
	}

	// Without a controller, the revisions and the images of the pods stand for the template.
	var parts []string
	for _, p := range w.current {
		part := p.revision()
		for _, c := range p.Spec.withoutSidecars() {
			part += " " + c.Image
		}
		parts = append(parts, part)
	}
	slices.Sort(parts)
	return strings.Join(slices.Compact(parts), " ")
}

// evaluate returns the observations of all containers of the workload. The kind of the workload decides by which
// rules they are checked.
func (w *workload) evaluate(now time.Time) []observation {
	outdated := w.observeOutdatedPods()
	isJob := w.controller != nil && w.ref.Kind == kindJob
	isPodWithoutOwner := w.ref.Kind == kindPod

	switch {
	case isJob:
		return append(outdated, w.evaluateJob(now)...)
	case isPodWithoutOwner && len(w.ended) > 0:
		// The workload's only pod has ended, so it is checked and reported as a job.
		return withRole(running.Job, evaluateEndedPod(w.ended[0], now))
	case w.hasOnlyPodsThatEnd():
		// Such pods are checked like a service, but reported as a job.
		return append(outdated, withRole(running.Job, w.evaluateService(now))...)
	default:
		return append(outdated, w.evaluateService(now)...)
	}
}

// observeOutdatedPods returns the observations of the old and the terminating pods. They never fail an image,
// but their images are still reported as present.
func (w *workload) observeOutdatedPods() (observations []observation) {
	for _, p := range slices.Concat(w.old, w.terminating) {
		for _, ctr := range p.containers() {
			reason := joinReason(p.ref().String()+" is outdated", ctr.State.Waiting.Reason)
			obs := ctr.observation(starting("%s", reason))
			obs.role = running.Present
			observations = append(observations, obs)
		}
		outdated := observation{verdict: starting("%s is outdated", p.ref())}
		observations = append(observations, withRole(running.Present, p.observeVolumes([]observation{outdated}))...)
	}
	return observations
}

// hasOnlyPodsThatEnd reports whether the workload has current pods, and all of them are meant to end, such as
// the steps of a workflow.
func (w *workload) hasOnlyPodsThatEnd() bool {
	for _, p := range w.current {
		if p.shouldKeepRunning() {
			return false
		}
	}
	return len(w.current) > 0
}

// templatePod returns a pod that is made from the controller's template. It stands for the pods that the
// workload has not created. The workload must have a controller.
func (w *workload) templatePod() *pod { return &pod{Spec: w.controller.Spec.Template.Spec} }

// notCounted is the argument for observePod that leaves a pod out of the counts of ready and expected pods.
const notCounted = 0

// observePod returns an observation for each container of a pod, with the verdict that check returns for the
// container. It adds one for each image that the pod mounts as a volume.
//
// The report counts the ready and the expected pods of each image, as in "2 of 3 pods are ready". expectedPods
// is what p adds to the second number: 1 for p itself, more if p also stands for missing pods, or notCounted.
// A pod counts once for each image, even if several of its containers have that image.
func observePod(p *pod, expectedPods int, check func(podContainer) verdict) (observations []observation) {
	for _, ctr := range p.containers() {
		observations = append(observations, ctr.observation(check(ctr)))
	}
	observations = append(observations, p.observeVolumes(observations)...)

	for i := range observations {
		obs := &observations[i]
		isSameImage := func(other observation) bool { return other.image == obs.image }
		isFirstWithImage := !slices.ContainsFunc(observations[:i], isSameImage)
		if isFirstWithImage {
			obs.total = uint32(expectedPods)
		}
		if obs.total > 0 && p.Status.Conditions.get("Ready").isTrue() {
			obs.ready = 1
		}
	}
	return observations
}

// alwaysHealthy is the check for observePod that finds nothing wrong with any container.
func alwaysHealthy(podContainer) verdict { return healthy }
