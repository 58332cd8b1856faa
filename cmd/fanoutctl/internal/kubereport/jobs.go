package kubereport

import (
	"slices"
	"time"

	"github.com/fanout-io/fanout/internal/rules/running"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// This file evaluates the workloads that end: Jobs, CronJobs and pods without an owner. It returns
// observations. Each is a verdict (healthy, starting or failing) on one image, with a role that says how the
// image is used:
//
//   - Job: one run of a Job.
//   - Scheduled: the template of a CronJob, which does not run now.
//   - Present: the image is there, but its verdict proves nothing.
//
// observePod returns an observation for each container of a pod, with the verdict of the given check. With
// notCounted, the pod is left out of the image's counts of ready and expected pods.

// The result of an ended Job or pod is reported only for a limited time, because Kubernetes may keep the
// object indefinitely. A failure is reported for longer than a success.
const (
	successLifetime = time.Hour
	failureLifetime = 24 * time.Hour
)

// isResultCurrent reports whether the result of a Job or a pod that ended age ago is still reported.
func isResultCurrent(result verdict, age time.Duration) bool {
	if result.isFailing() {
		return age < failureLifetime
	}
	return age < successLifetime
}

// jobResult returns the verdict of a Job, and the time at which the Job ended. The time is zero if it has not
// ended.
func (c *controller) jobResult() (_ verdict, endedAt time.Time) {
	if failed := c.Status.Conditions.get("Failed"); failed.isTrue() {
		var unknownStart time.Time
		return failing(unknownStart, "%s has failed: %s", c.ref(), failed.Reason), failed.LastTransitionTime
	}
	if complete := c.Status.Conditions.get("Complete"); complete.isTrue() {
		return healthy, complete.LastTransitionTime
	}
	return starting("%s has not completed", c.ref()), time.Time{}
}

// markSuperseded marks each ended Job of a CronJob as superseded, except for the Job that ended last. So only
// the latest result of a CronJob is reported. All workloads must have a controller. Those that are not Jobs of
// a CronJob get no entry in lastEnd, and so are never marked.
func markSuperseded(workloads []*workload) {
	lastEnd := map[ref]time.Time{} // by CronJob
	for _, w := range workloads {
		owner := w.controller.owner()
		_, endedAt := w.controller.jobResult()
		if owner.Kind == kindCronJob && endedAt.After(lastEnd[owner]) {
			lastEnd[owner] = endedAt
		}
	}

	for _, w := range workloads {
		_, endedAt := w.controller.jobResult()
		hasEnded := !endedAt.IsZero()
		w.superseded = hasEnded && endedAt.Before(lastEnd[w.controller.owner()])
	}
}

// evaluateJob returns the observations of a Job's containers. It does not count crashes, because the Job's
// backoffLimit decides how many are too many. It returns nil if the Job is superseded or suspended, or ended
// long ago.
func (w *workload) evaluateJob(now time.Time) []observation {
	job := w.controller
	if w.superseded || job.Spec.Suspend {
		return nil
	}
	result, endedAt := job.jobResult()
	hasEnded := !endedAt.IsZero()
	if hasEnded && !isResultCurrent(result, now.Sub(endedAt)) {
		return nil
	}

	isRunningForCronJob := !hasEnded && job.owner().Kind == kindCronJob
	observations := w.observeJobPods(result, now)
	for i := range observations {
		observations[i].role = jobRole(observations[i].verdict, isRunningForCronJob)
		observations[i].isHook = job.isHook()
	}
	return observations
}

// observeJobPods returns an observation for each container of a Job's pods. A container shares the Job's
// result. If its pod has not ended, an error at its start can make the verdict worse.
func (w *workload) observeJobPods(result verdict, now time.Time) (observations []observation) {
	check := func(ctr podContainer) verdict {
		if ctr.pod.hasEnded() {
			return result
		}
		return worse(w.history.checkStartError(ctr, now), result)
	}

	pods := slices.Concat(w.current, w.ended)
	if len(pods) == 0 {
		pods = []*pod{w.templatePod()} // without pods, the template provides the images
	}
	for _, p := range pods {
		observations = append(observations, observePod(p, notCounted, check)...)
	}
	return observations
}

// isHook reports whether Helm or Argo CD runs the Job as a step of an installation.
func (c *controller) isHook() bool {
	return c.Metadata.Annotations.HelmHook != "" || c.Metadata.Annotations.ArgoHook != ""
}

// jobRole returns the role of a Job's image that has the verdict v.
func jobRole(v verdict, isRunningForCronJob bool) catalogv1.WorkloadRole {
	if isRunningForCronJob && !v.isFailing() {
		// A Job is "starting" while it runs. With the role Job, each run of the CronJob would therefore interrupt
		// the soak of a rollout, during which the image must stay healthy.
		return running.Present
	}
	return running.Job
}

// evaluateCronJobs returns an observation for each image that the next runs of the CronJobs will use. It skips
// suspended CronJobs.
func evaluateCronJobs(cronJobs []cronJob) (observations []observation) {
	for _, c := range cronJobs {
		if c.Spec.Suspend {
			continue
		}

		template := &pod{Spec: c.Spec.JobTemplate.Spec.Template.Spec}
		for _, obs := range observePod(template, notCounted, alwaysHealthy) {
			obs.workload = c.ref()
			obs.role = running.Scheduled
			observations = append(observations, obs)
		}
	}
	return observations
}

// evaluateEndedPod returns the observations of a pod that has no owner and has ended. Like the result of a
// Job, its result is reported for a limited time.
func evaluateEndedPod(p *pod, now time.Time) (observations []observation) {
	if p.wasDisrupted() || p.isDeleted() {
		return nil // the pod was stopped from outside, which says nothing about its images
	}

	for _, ctr := range p.containers() {
		end := ctr.State.Terminated
		if end == nil || ctr.hasEndedWithNode(end) {
			continue // the container has no result of its own
		}

		result := healthy
		if p.Status.Phase == "Failed" {
			result = failing(end.StartedAt, "%s has failed", p.ref())
		}
		if isResultCurrent(result, now.Sub(end.FinishedAt)) {
			observations = append(observations, ctr.observation(result))
		}
	}
	return observations
}
