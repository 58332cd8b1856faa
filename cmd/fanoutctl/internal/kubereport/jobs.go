package kubereport

import (
	"slices"
	"time"

	"github.com/fanout-io/fanout/internal/rules/running"
)

// Kubernetes may keep what has ended indefinitely, but it no longer runs. So its result counts only for some time.
const (
	successCounts = time.Hour
	failureCounts = 24 * time.Hour
)

func stillCounts(result verdict, age time.Duration) bool {
	return age < successCounts || result.fails() && age < failureCounts
}

// result returns how and when a Job has ended. The time is zero if it has not.
func (c *controller) result() (verdict, time.Time) {
	if failed := c.Status.Conditions.get("Failed"); failed.isTrue() {
		return failing(time.Time{}, "%s has failed: %s", c.ref(), failed.Reason), failed.LastTransitionTime
	}
	if complete := c.Status.Conditions.get("Complete"); complete.isTrue() {
		return healthy, complete.LastTransitionTime
	}
	return starting("%s has not completed", c.ref()), time.Time{}
}

// markSuperseded leaves each CronJob only its last result. All workloads must have a controller.
func markSuperseded(workloads []*workload) {
	last := map[ref]time.Time{}
	for _, w := range workloads {
		owner := w.controller.owner()
		if _, at := w.controller.result(); owner.Kind == kindCronJob && at.After(last[owner]) {
			last[owner] = at
		}
	}
	for _, w := range workloads {
		_, at := w.controller.result()
		w.superseded = !at.IsZero() && at.Before(last[w.controller.owner()])
	}
}

// judgeJob leaves crashes to the Job, whose backoffLimit says how many are too many.
func (w *workload) judgeJob(now time.Time) (found []observation) {
	result, endedAt := w.controller.result()
	hasEnded := !endedAt.IsZero()
	isOutdated := hasEnded && !stillCounts(result, now.Sub(endedAt))
	if w.superseded || w.controller.Spec.Suspend || isOutdated {
		return nil
	}
	pods := slices.Concat(w.current, w.ended)
	if len(pods) == 0 {
		pods = []*pod{w.template()}
	}
	for _, p := range pods {
		found = append(found, judgePod(p, 0, func(in instance) verdict {
			if p.hasEnded() {
				return result
			}
			return worse(w.history.startError(in, now), result)
		})...)
	}
	annotations := w.controller.Metadata.Annotations
	isRegularRun := !hasEnded && w.controller.owner().Kind == kindCronJob
	for i := range found {
		found[i].role = running.Job
		found[i].hook = annotations.HelmHook != "" || annotations.ArgoHook != ""
		if isRegularRun && !found[i].fails() { // otherwise each run would interrupt the soak
			found[i].role = running.Present
		}
	}
	return found
}

// judgeCronJobs returns the images of their next runs.
func judgeCronJobs(all []cronJob) (found []observation) {
	for _, c := range all {
		if c.Spec.Suspend {
			continue
		}
		template := &pod{Spec: c.Spec.JobTemplate.Spec.Template.Spec}
		for _, f := range judgePod(template, 0, func(instance) verdict { return healthy }) {
			f.workload = c.ref()
			f.role = running.Scheduled
			found = append(found, f)
		}
	}
	return found
}

// judgeEndedPod judges a pod without an owner like a Job.
func judgeEndedPod(p *pod, now time.Time) (found []observation) {
	for _, in := range p.instances() {
		end := in.State.Terminated
		wasStopped := p.wasDisrupted() || p.isDeleted()
		if end == nil || wasStopped || in.endedWithNode(end) {
			continue
		}
		result := healthy
		if p.Status.Phase == "Failed" {
			result = failing(end.StartedAt, "%s has failed", p.ref())
		}
		if stillCounts(result, now.Sub(end.FinishedAt)) {
			found = append(found, in.observation(result))
		}
	}
	return found
}
