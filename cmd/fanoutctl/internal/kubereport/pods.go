package kubereport

import (
	"cmp"
	"slices"
	"strings"
	"time"
)

const (
	// minReady is how long a pod must be ready. Without a probe, it is ready even in the moment before its first crash.
	minReady = 10 * time.Second
	// startGrace lets the kubelet try a second time to pull an image or to find a Secret.
	startGrace = 20 * time.Second
	// readinessGrace is how long a container that was ready may fail its probe.
	readinessGrace = 30 * time.Second
	// A crash is forgotten when the container has run twice as long as before it, within these bounds.
	minRecovery, maxRecovery = time.Minute, 10 * time.Minute
	// statusLag is how much later than an event its condition may be written.
	statusLag = 5 * time.Second
)

// startErrors are the reasons with which the kubelet says that it can't start a container.
var startErrors = []string{
	"ErrImagePull", "ImagePullBackOff", "ErrImageNeverPull", "InvalidImageName", "ImageInspectError", "RegistryUnavailable",
	"SignatureValidationFailed", "CreateContainerConfigError", "CreateContainerError", "RunContainerError",
}

func (p *pod) hasEnded() bool { return p.Status.Phase == "Succeeded" || p.Status.Phase == "Failed" }

// wasDisrupted reports whether Kubernetes has ended the pod, as in an eviction or the shutdown of a node.
func (p *pod) wasDisrupted() bool {
	return p.Status.Reason != "" || p.Status.Conditions.get("DisruptionTarget").isTrue()
}

// sandboxAt returns when the pod last got or lost its network, which a reboot of its node renews.
func (p *pod) sandboxAt() time.Time {
	return p.Status.Conditions.get("PodReadyToStartContainers").LastTransitionTime
}

// readiness is healthy if the pod has been ready for some time.
func (p *pod) readiness(now time.Time, atLeast time.Duration) verdict {
	ready, scheduled := p.Status.Conditions.get("Ready"), p.Status.Conditions.get("PodScheduled")
	switch {
	case scheduled.isFalse():
		return starting("%s: %s", p.ref(), explain(scheduled.Reason, scheduled.Message))
	case !ready.isTrue():
		return starting("%s is not ready", p.ref())
	case now.Sub(ready.LastTransitionTime) < max(minReady, atLeast):
		return starting("%s has only just become ready", p.ref())
	}
	return healthy
}

// instance is a container of a pod.
type instance struct {
	containerStatus
	pod   *pod
	named string // the image, as the pod names it
	// mayEnd means that the container is not restarted after it has succeeded.
	mayEnd bool
}

func (p *pod) instances() (all []instance) {
	statuses := slices.Concat(p.Status.InitContainerStatuses, p.Status.ContainerStatuses)
	add := func(c container, policy string) {
		in := instance{pod: p, named: c.Image, mayEnd: cmp.Or(c.RestartPolicy, policy, "Always") != "Always"}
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
func (in instance) image() image {
	name, _, _ := strings.Cut(in.named, "@")
	return image{name, cmp.Or(digestOf(in.named), digestOf(in.ImageID))}
}

// finding returns a verdict as one on the container's image.
func (in instance) finding(v verdict) finding {
	im := in.image()
	if im.digest == "" && in.ImageID != "" { // the site would take this for the image that the tag has now
		v = starting("the node of %s knows no digest of the image: name the image by its digest", in.pod.ref())
	}
	return finding{image: im, verdict: v}
}

// judge is healthy if nothing is wrong with the container itself. Its pod may not be ready yet.
func (in instance) judge(now time.Time) verdict {
	if end := in.State.Terminated; end != nil && end.ExitCode == 0 && in.mayEnd {
		return healthy
	}
	return worse(worse(in.startError(now), in.crashes(now)), in.lostReadiness(now))
}

func (in instance) startError(now time.Time) verdict {
	waiting, status := in.State.Waiting, in.pod.Status
	if !slices.Contains(startErrors, waiting.Reason) {
		return healthy
	}
	steps := []time.Time{status.StartTime, in.pod.sandboxAt(), status.Conditions.get("Initialized").LastTransitionTime}
	since := slices.MaxFunc(steps, time.Time.Compare)
	if now.Sub(since) < startGrace {
		return starting("%s: %s", in.pod.ref(), explain(waiting.Reason, waiting.Message))
	}
	return failing(since, "%s: %s", in.pod.ref(), explain(waiting.Reason, waiting.Message))
}

func (in instance) crashes(now time.Time) verdict {
	end, count := in.LastState.Terminated, in.RestartCount
	if in.State.Terminated != nil {
		end = in.State.Terminated
		count++
	}
	backsOff := in.State.Waiting.Reason == "CrashLoopBackOff"
	switch {
	case end == nil && backsOff:
		return failing(time.Time{}, "%s: CrashLoopBackOff", in.pod.ref())
	case end == nil, in.endedWithNode(end), in.hasRecovered(end, now):
		return healthy
	case count < 2 && !backsOff && end.FinishedAt.Sub(end.StartedAt) < minReady: // it may have started before what it needs
		return starting("%s has crashed at its first start: %s, exit code %d", in.pod.ref(), end.Reason, end.ExitCode)
	}
	return failing(end.StartedAt, "%s has crashed: %s, exit code %d", in.pod.ref(), end.Reason, end.ExitCode)
}

func (in instance) endedWithNode(end *termination) bool {
	wasLost := end.Reason == "Unknown" || end.Reason == "ContainerStatusUnknown"
	return wasLost || in.pod.sandboxAt().Sub(end.FinishedAt) > statusLag
}

func (in instance) hasRecovered(end *termination, now time.Time) bool {
	lasted := min(end.FinishedAt.Sub(end.StartedAt), maxRecovery/2)
	return in.State.Running != nil && now.Sub(in.State.Running.StartedAt) >= max(minRecovery, 2*lasted)
}

// lostReadiness ignores a node that is down, because that changes only the condition Ready of its pods.
func (in instance) lostReadiness(now time.Time) verdict {
	ready := in.pod.Status.Conditions.get("ContainersReady")
	if in.Ready || in.State.Running == nil || !ready.isFalse() {
		return healthy
	}
	wasReady := ready.LastTransitionTime.Sub(in.State.Running.StartedAt) > statusLag
	if wasReady && now.Sub(ready.LastTransitionTime) >= readinessGrace {
		return failing(ready.LastTransitionTime, "%s is no longer ready", in.pod.ref())
	}
	return healthy
}
