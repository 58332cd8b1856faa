package kubereport

import (
	"cmp"
	"slices"
	"strings"
	"time"
)

const (
	// minReadyDuration is how long a pod must be ready. Without a probe, it is ready even in the moment before its first crash.
	minReadyDuration = 10 * time.Second
	// newPodTimeout is how long a further pod of a healthy workload may take to become ready.
	newPodTimeout = 10 * time.Minute
	// statusLag is how much later than an event its condition may be written.
	statusLag = 5 * time.Second
)

// pullErrors are the reasons with which the kubelet says that the registry has not given it an image.
var pullErrors = []string{"ErrImagePull", "ImagePullBackOff", "RegistryUnavailable"}

// startErrors are the reasons with which the kubelet says that it can't start a container.
var startErrors = append([]string{
	"ErrImageNeverPull", "InvalidImageName", "ImageInspectError",
	"SignatureValidationFailed", "CreateContainerConfigError", "CreateContainerError", "RunContainerError",
}, pullErrors...)

func (p *pod) hasEnded() bool { return p.Status.Phase == "Succeeded" || p.Status.Phase == "Failed" }

// wasDisrupted reports whether Kubernetes has ended the pod, as in an eviction or the shutdown of a node.
func (p *pod) wasDisrupted() bool {
	return p.Status.Reason != "" || p.Status.Conditions.get("DisruptionTarget").isTrue()
}

// belongsToService reports whether the pod belongs to a service.
func (p *pod) belongsToService() bool { return cmp.Or(p.Spec.RestartPolicy, "Always") == "Always" }

// isLost reports whether a pod of a service has ended through its own fault, such as a full volume. Kubernetes marks those that
// it ends for the sake of their node. But if the replacement is evicted, too, the workload probably uses the nodes up.
func (p *pod) isLost(siblings []*pod) bool {
	wasRefused := len(p.Status.ContainerStatuses) == 0
	switch {
	case !p.belongsToService() || wasRefused:
		return false
	case p.Status.Conditions.get("DisruptionTarget").isTrue():
		return p.isEvicted() && slices.ContainsFunc(siblings, func(other *pod) bool {
			return other != p && other.isEvicted() && p.Status.StartTime.Sub(other.readyChangedAt()).Abs() < time.Minute
		})
	}
	return p.isEvicted() || p.Status.Reason == "" && !p.isDeleted()
}

func (p *pod) isEvicted() bool { return p.Status.Reason == "Evicted" }

func (p *pod) readyChangedAt() time.Time { return p.Status.Conditions.get("Ready").LastTransitionTime }

// isNew reports whether a pod is still in its first start, or waits for a node.
func (p *pod) isNew(now time.Time) bool {
	began := p.Status.StartTime
	wasReady := !p.Status.Conditions.get("Ready").isTrue() && p.readyChangedAt().Sub(began) > statusLag
	return began.IsZero() || now.Sub(began) < newPodTimeout && !wasReady
}

// sandboxChangedAt returns when the pod last got or lost its network, which a reboot of its node renews.
func (p *pod) sandboxChangedAt() time.Time {
	return p.Status.Conditions.get("PodReadyToStartContainers").LastTransitionTime
}

// checkReadiness is healthy if the pod has been ready for some time.
func (p *pod) checkReadiness(now time.Time, minReadyTime time.Duration) verdict {
	ready := p.Status.Conditions.get("Ready")
	scheduled := p.Status.Conditions.get("PodScheduled")
	switch {
	case scheduled.isFalse():
		return starting("%s: %s", p.ref(), joinReason(scheduled.Reason, scheduled.Message))
	case !ready.isTrue():
		return starting("%s is not ready", p.ref())
	case now.Sub(ready.LastTransitionTime) < max(minReadyDuration, minReadyTime):
		return starting("%s has only just become ready", p.ref())
	}
	return healthy
}

// podContainer is a container of a pod.
type podContainer struct {
	containerStatus
	pod       *pod
	specImage string // the image, as the pod names it
	// mayEnd means that the container is not restarted after it has succeeded.
	mayEnd bool
	// isServer means that a liveness probe connects to it. When that kills it, it may end with 0.
	isServer bool
}

func (p *pod) containers() (all []podContainer) {
	statuses := slices.Concat(p.Status.InitContainerStatuses, p.Status.ContainerStatuses)
	add := func(c container, policy string) {
		in := podContainer{pod: p, specImage: c.Image, mayEnd: cmp.Or(c.RestartPolicy, policy, "Always") != "Always"}
		in.isServer = c.LivenessProbe != nil && c.LivenessProbe.Exec == nil
		if i := slices.IndexFunc(statuses, func(s containerStatus) bool { return s.Name == c.Name }); i >= 0 {
			in.containerStatus = statuses[i]
		}
		all = append(all, in)
	}
	for _, c := range p.Spec.InitContainers {
		add(c, "OnFailure")
	}
	for _, c := range p.Spec.Containers {
		add(c, p.Spec.RestartPolicy)
	}
	return all
}

// image trusts only the digest of ImageID. Its name may be any under which the node has the image, and an ID without a
// name is the digest of a configuration.
func (c podContainer) image() image {
	name, _, _ := strings.Cut(c.specImage, "@")
	return image{name, cmp.Or(digestOf(c.specImage), digestOf(c.ImageID))}
}

// observation returns a verdict as one on the container's image.
func (c podContainer) observation(v verdict) observation {
	im := c.image()
	if im.digest == "" && c.ImageID != "" { // the site would take this for the image that the tag has now
		v = starting("the node of %s knows no digest of the image: name the image by its digest", c.pod.ref())
	}
	return observation{image: im, verdict: v, byDigest: digestOf(c.specImage) != ""}
}

// lastCrash returns how the container last ended, or nil if that was no crash. A worker may end with 0 after some work.
func (c podContainer) lastCrash(now time.Time) *termination {
	end := cmp.Or(c.State.Terminated, c.LastState.Terminated)
	switch {
	case end == nil && c.isBackingOff():
		return &termination{Reason: c.State.Waiting.Reason, StartedAt: now, FinishedAt: now}
	case end == nil, c.endedWithNode(end), c.endedAsDesigned(end):
		return nil
	}
	return end
}

func (c podContainer) endedAsDesigned(end *termination) bool {
	isWorkerDone := !c.isServer && end.duration() >= minReadyDuration
	return end.ExitCode == 0 && (c.mayEnd || isWorkerDone)
}

func (c podContainer) isBackingOff() bool { return c.State.Waiting.Reason == "CrashLoopBackOff" }

// duration is 0 for a container that could not start.
func (t *termination) duration() time.Duration {
	if t.StartedAt.Unix() <= 0 {
		return 0
	}
	return t.FinishedAt.Sub(t.StartedAt)
}

func (c podContainer) endedWithNode(end *termination) bool {
	wasLost := end.Reason == "Unknown" || end.Reason == "ContainerStatusUnknown"
	return wasLost || c.pod.sandboxChangedAt().Sub(end.FinishedAt) > statusLag
}

// checkLostReadiness fails a container that was ready, and has not been for some time. It ignores a node that is down, because that
// changes only the condition Ready of its pods.
func (c podContainer) checkLostReadiness(now time.Time, limit time.Duration) verdict {
	ready := c.pod.Status.Conditions.get("ContainersReady")
	currentRun := c.State.Running
	if c.Ready || !ready.isFalse() || now.Sub(ready.LastTransitionTime) < limit {
		return healthy
	}
	failsProbe := currentRun != nil && ready.LastTransitionTime.Sub(currentRun.StartedAt) > statusLag
	if failsProbe || c.isBackingOff() {
		return failing(ready.LastTransitionTime, "%s is no longer ready", c.pod.ref())
	}
	return healthy
}
