package kubereport

import (
	"cmp"
	"slices"
	"strings"
	"time"
)

// This file interprets the status of single pods and containers. Its main task is to decide whether the image
// has caused a failure, or something else has, such as the reboot of a node. Only a failure of the image may
// roll a release back. The checks return a verdict: healthy, starting (a rollout waits) or failing.

const (
	// minReadyDuration is how long a pod must have been ready to count as healthy. A pod without a readiness
	// probe is ready even in the short time before its first crash.
	minReadyDuration = 10 * time.Second
	// newPodTimeout is how long an additional pod of a healthy workload may take to become ready.
	newPodTimeout = 10 * time.Minute
	// statusLag is how long Kubernetes may take to record an event in a condition. Two times that are closer
	// than this may belong to the same event.
	statusLag = 5 * time.Second
	// A pod counts as the replacement of another one if it starts within replacementLag of the other's end.
	replacementLag = time.Minute
)

// pullErrors are the reasons that the kubelet gives for a waiting container if it could not get the image from
// the registry.
var pullErrors = []string{"ErrImagePull", "ImagePullBackOff", "RegistryUnavailable"}

// startErrors are all reasons that the kubelet gives for a waiting container if it can't start the container.
var startErrors = append([]string{
	"ErrImageNeverPull", "InvalidImageName", "ImageInspectError",
	"SignatureValidationFailed", "CreateContainerConfigError", "CreateContainerError", "RunContainerError",
}, pullErrors...)

func (p *pod) hasEnded() bool { return p.Status.Phase == "Succeeded" || p.Status.Phase == "Failed" }

// revision identifies the template from which the pod's owner has made it. It is empty if that is not known.
func (p *pod) revision() string {
	if owner := p.owner(); owner.Kind == kindReplicaSet {
		return owner.Name
	}
	return p.Metadata.Labels["controller-revision-hash"]
}

// withoutSidecars returns the containers of a pod, except for the init containers that keep running beside the others.
func (s podSpec) withoutSidecars() []container {
	isSidecar := func(c container) bool { return c.RestartPolicy == "Always" }
	return slices.Concat(slices.DeleteFunc(slices.Clone(s.InitContainers), isSidecar), s.Containers)
}

// wasDisrupted reports whether Kubernetes has ended the pod, as in an eviction or the shutdown of a node.
func (p *pod) wasDisrupted() bool {
	return p.Status.Reason != "" || p.Status.Conditions.get("DisruptionTarget").isTrue()
}

// shouldKeepRunning reports whether the pod should keep running, which means that its restart policy is Always.
func (p *pod) shouldKeepRunning() bool { return cmp.Or(p.Spec.RestartPolicy, "Always") == "Always" }

// isLost reports whether an ended pod is lost. A pod is lost if it should have kept running, but has ended
// through its own fault, for example by filling a volume. siblings are the ended pods of the same workload.
func (p *pod) isLost(siblings []*pod) bool {
	if !p.shouldKeepRunning() {
		return false
	}
	if len(p.Status.ContainerStatuses) == 0 {
		return false // the node refused the pod, so no container has run
	}

	// Kubernetes sets DisruptionTarget if it ends the pod for the sake of the node, which is normally not the
	// pod's fault. The exception is a second eviction in a row: the workload then probably exhausts the nodes.
	if p.Status.Conditions.get("DisruptionTarget").isTrue() {
		return p.isEvicted() && p.replacesEvictedPod(siblings)
	}
	if p.isEvicted() {
		return true // not for the sake of the node, but because the pod has exceeded its own limits
	}

	// Otherwise the pod has ended by itself, unless Kubernetes gives a reason or somebody has deleted it.
	return p.Status.Reason == "" && !p.isDeleted()
}

// replacesEvictedPod reports whether the pod started at about the time at which one of its siblings was evicted.
func (p *pod) replacesEvictedPod(siblings []*pod) bool {
	for _, other := range siblings {
		if other == p || !other.isEvicted() {
			continue
		}
		evictedAt := other.readyChangedAt()
		if p.Status.StartTime.Sub(evictedAt).Abs() < replacementLag {
			return true
		}
	}
	return false
}

func (p *pod) isEvicted() bool { return p.Status.Reason == "Evicted" }

// readyChangedAt returns when the pod last became ready or stopped being ready.
func (p *pod) readyChangedAt() time.Time { return p.Status.Conditions.get("Ready").LastTransitionTime }

// isNew reports whether a pod still waits for a node, or is in its first start and has not exceeded
// newPodTimeout.
func (p *pod) isNew(now time.Time) bool {
	started := p.Status.StartTime
	if started.IsZero() {
		return true // no node has accepted the pod yet
	}
	if now.Sub(started) >= newPodTimeout {
		return false
	}

	// If Ready has changed well after the start and is not true now, the pod must have been ready before.
	hasLostReadiness := !p.Status.Conditions.get("Ready").isTrue() && p.readyChangedAt().Sub(started) > statusLag
	return !hasLostReadiness
}

// sandboxChangedAt returns when the pod last got or lost its sandbox, which has its network. After a reboot of
// its node, the pod gets a new sandbox.
func (p *pod) sandboxChangedAt() time.Time {
	return p.Status.Conditions.get("PodReadyToStartContainers").LastTransitionTime
}

// checkReadiness returns healthy if the pod has been ready for minReadyDuration, and for workloadMinimum,
// which is the minReadySeconds of its workload. Otherwise it returns a starting verdict.
func (p *pod) checkReadiness(now time.Time, workloadMinimum time.Duration) verdict {
	ready := p.Status.Conditions.get("Ready")
	scheduled := p.Status.Conditions.get("PodScheduled")
	switch {
	case scheduled.isFalse():
		return starting("%s: %s", p.ref(), joinReason(scheduled.Reason, scheduled.Message))
	case !ready.isTrue():
		return starting("%s is not ready", p.ref())
	case now.Sub(ready.LastTransitionTime) < max(minReadyDuration, workloadMinimum):
		return starting("%s has only just become ready", p.ref())
	}
	return healthy
}

// podContainer is a container of a pod, with its status and some facts from its spec.
type podContainer struct {
	containerStatus
	pod       *pod
	specImage string // the image as the pod's spec names it

	// mayEnd is true if the container is not restarted after it has succeeded.
	mayEnd bool
	// isServer is true if a liveness probe connects to the container. For a server, even an exit with code 0
	// can be a crash, because the kubelet may have killed the container after a failed probe.
	isServer bool
}

// containers returns the pod's init containers, followed by its other containers.
func (p *pod) containers() (all []podContainer) {
	for _, spec := range p.Spec.InitContainers {
		all = append(all, p.newContainer(spec, "OnFailure")) // by default, an init container is meant to end
	}
	for _, spec := range p.Spec.Containers {
		all = append(all, p.newContainer(spec, p.Spec.RestartPolicy))
	}
	return all
}

// newContainer combines the spec of one of the pod's containers with its status. defaultPolicy applies if the
// container has no restart policy of its own.
func (p *pod) newContainer(spec container, defaultPolicy string) podContainer {
	restartPolicy := cmp.Or(spec.RestartPolicy, defaultPolicy, "Always")
	return podContainer{
		containerStatus: p.statusOf(spec.Name),
		pod:             p,
		specImage:       spec.Image,
		mayEnd:          restartPolicy != "Always",
		isServer:        spec.LivenessProbe != nil && spec.LivenessProbe.Exec == nil, // all other probes connect
	}
}

// statusOf returns the status of the container with the given name, or the zero status if it has none yet.
func (p *pod) statusOf(name string) containerStatus {
	for _, statuses := range [][]containerStatus{p.Status.InitContainerStatuses, p.Status.ContainerStatuses} {
		if i := slices.IndexFunc(statuses, func(s containerStatus) bool { return s.Name == name }); i >= 0 {
			return statuses[i]
		}
	}
	return containerStatus{}
}

// image returns the container's image. The name comes from the pod's spec. The digest comes from the spec,
// too, or else from the ImageID in the status.
//
// ImageID has the form NAME@DIGEST. Its NAME is ignored, since it may be any name under which the node has the
// image. An ImageID without a NAME is ignored altogether, since its digest is that of the image's configuration
// and not of a manifest.
func (c podContainer) image() image {
	name, _, _ := strings.Cut(c.specImage, "@")
	return image{name, cmp.Or(digestOf(c.specImage), digestOf(c.ImageID))}
}

// observation returns an observation of the container's image with the verdict v. If the node has the image
// but reports no digest for it, the verdict is starting instead.
func (c podContainer) observation(v verdict) observation {
	img := c.image()
	nodeHasImage := c.ImageID != ""
	if nodeHasImage && img.digest == "" {
		// Without a digest, the site would apply v to the tag's current image, and the node may run another one.
		v = starting("the node of %s knows no digest of the image: name the image by its digest", c.pod.ref())
	}
	return observation{image: img, verdict: v, byDigest: digestOf(c.specImage) != ""}
}

// lastCrash returns the container's last termination if that was a crash, and nil otherwise.
func (c podContainer) lastCrash(now time.Time) *termination {
	end := cmp.Or(c.State.Terminated, c.LastState.Terminated)
	if end == nil {
		if c.isBackingOff() {
			// The kubelet reports a crash loop without the details of a crash, so the crash is dated now.
			return &termination{Reason: c.State.Waiting.Reason, StartedAt: now, FinishedAt: now}
		}
		return nil
	}

	if c.hasEndedWithNode(end) || c.hasEndedAsDesigned(end) {
		return nil
	}
	return end
}

// hasEndedAsDesigned reports whether a termination is a regular end of the container. The exit code must be 0. In
// addition, the container must be meant to end, or be a worker that exits after it has worked for some time.
func (c podContainer) hasEndedAsDesigned(end *termination) bool {
	if end.ExitCode != 0 {
		return false
	}
	isWorkerDone := !c.isServer && end.duration() >= minReadyDuration
	return c.mayEnd || isWorkerDone
}

// isBackingOff reports whether the kubelet is waiting to restart the container after a crash.
func (c podContainer) isBackingOff() bool { return c.State.Waiting.Reason == "CrashLoopBackOff" }

// duration returns how long the container ran. It returns 0 for a container that could not start.
func (t *termination) duration() time.Duration {
	neverStarted := t.StartedAt.Unix() <= 0 // the time is missing, or is the start of 1970
	if neverStarted {
		return 0
	}
	return t.FinishedAt.Sub(t.StartedAt)
}

// hasEndedWithNode reports whether the container ended because its node went down. That is assumed if the runtime
// has lost track of the container, or if the pod's sandbox is newer than the termination.
func (c podContainer) hasEndedWithNode(end *termination) bool {
	runtimeLostTrack := end.Reason == "Unknown" || end.Reason == "ContainerStatusUnknown"
	return runtimeLostTrack || c.pod.sandboxChangedAt().Sub(end.FinishedAt) > statusLag
}

// checkLostReadiness returns a failing verdict if the container has been unready for maxUnreadyTime, and
// either was ready before or is in a crash loop. Otherwise it returns healthy.
//
// A node that is down must not fail an image, so this reads the condition ContainersReady. The loss of a node
// changes only the condition Ready of its pods.
func (c podContainer) checkLostReadiness(now time.Time, maxUnreadyTime time.Duration) verdict {
	containersReady := c.pod.Status.Conditions.get("ContainersReady")
	isUnready := !c.Ready && containersReady.isFalse()
	if !isUnready {
		return healthy
	}
	unreadySince := containersReady.LastTransitionTime
	if now.Sub(unreadySince) < maxUnreadyTime {
		return healthy
	}

	// If that time is well after the container's start, the container was ready and now fails its probe.
	currentRun := c.State.Running
	wasReady := currentRun != nil && unreadySince.Sub(currentRun.StartedAt) > statusLag
	if wasReady || c.isBackingOff() {
		return failing(unreadySince, "%s is no longer ready", c.pod.ref())
	}
	return healthy
}
