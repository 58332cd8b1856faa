package kubereport

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"
)

const (
	// DefaultGrace is how long failures may continue before an image fails.
	DefaultGrace = time.Minute
	// incidentWindow is how long a workload's incidents are added up.
	incidentWindow = time.Hour
	// incidentsPerPod is the number at which a workload fails, although it has recovered from each one.
	incidentsPerPod = 3
)

// memory has what Kubernetes does not keep: a pod shows only its last crash, and a workload only its present state.
type memory struct {
	grace     time.Duration
	histories map[ref]*history
}

func newMemory(grace time.Duration) *memory {
	return &memory{grace: grace, histories: map[ref]*history{}}
}

// history is what has happened to a workload since it got its template.
type history struct {
	grace    time.Duration
	template string
	// seen and seenBefore are the last two rounds that had the workload.
	seen, seenBefore time.Time
	// finished means that its update has finished once.
	finished bool
	// unproven has its images until then, and during an incident.
	unproven []observation
	// incidents are by container, and by the workload as a whole for lost pods.
	incidents map[culprit]*incident
	// starts are the times at which the recent incidents of each image began.
	starts map[image][]time.Time
	// lastLoss is when the workload last did something that must restart a soak.
	lastLoss time.Time
}

type culprit struct {
	pod, container string
	image
	cannotStart bool
}

// incident is a series of failures. It is over when there was none for a grace period.
type incident struct{ first, last, seen time.Time }

func (m *memory) historyOf(w *workload, now time.Time) *history {
	h, template := m.histories[w.ref], w.templateID()
	if h == nil || template != "" && template != h.template {
		h = &history{
			grace:     m.grace,
			template:  template,
			incidents: map[culprit]*incident{},
			starts:    map[image][]time.Time{},
		}
		m.histories[w.ref] = h
	}
	h.seen, h.seenBefore = now, h.seen
	return h
}

// endRound forgets what is over. It returns the findings on the services that were deleted before they became ready, as Helm
// does with a failed install.
func (m *memory) endRound(now time.Time) (deleted []observation) {
	for r, h := range m.histories {
		maps.DeleteFunc(h.incidents, func(_ culprit, x *incident) bool { return x.seen.Before(now) })
		for im, starts := range h.starts {
			h.starts[im] = slices.DeleteFunc(starts, func(t time.Time) bool { return now.Sub(t) >= incidentWindow })
		}
		maps.DeleteFunc(h.starts, func(_ image, starts []time.Time) bool { return len(starts) == 0 })
		switch {
		case h.seen.Equal(now):
		case h.unproven == nil || now.Sub(h.seen) >= failureCounts:
			delete(m.histories, r)
		default:
			deleted = append(deleted, h.unproven...)
		}
	}
	return deleted
}

// startError judges a container that the kubelet can't start. Its status does not say since when.
func (h *history) startError(in instance, now time.Time) verdict {
	waiting := in.State.Waiting
	status := in.pod.Status
	if !slices.Contains(startErrors, waiting.Reason) {
		return healthy
	}
	key := culprit{pod: in.pod.Metadata.Name, container: in.Name, cannotStart: true}
	x := cmp.Or(h.incidents[key], &incident{first: h.seenBefore})
	x.seen, h.incidents[key] = now, x
	steps := []time.Time{x.first, status.StartTime, in.pod.sandboxAt(), status.Conditions.get("Initialized").LastTransitionTime}
	since := slices.MaxFunc(steps, time.Time.Compare)

	v := failing(since, "%s: %s", in.pod.ref(), explain(waiting.Reason, waiting.Message))
	if now.Sub(since) < h.grace {
		v = starting("%s", v.reason)
	}
	v.cannotPull = slices.Contains(pullErrors, waiting.Reason)
	return v
}

// crashes judges a container of a workload with some pods. It is starting until it has run for a grace period.
func (h *history) crashes(in instance, pods int, now time.Time) verdict {
	end := in.lastCrash(now)
	runs := in.State.Running
	if end == nil || runs != nil && now.Sub(runs.StartedAt) >= h.grace {
		return healthy
	}
	key := culprit{pod: in.pod.Metadata.Name, container: in.Name, image: in.image()}
	x := h.incidents[key]
	hadRecovered := x != nil && end.FinishedAt.After(x.last) && end.lasted() >= h.grace
	if x == nil || hadRecovered {
		x = &incident{first: end.FinishedAt}
		if runs != nil { // the crash may be that of the image which the tag had before
			x.first = runs.StartedAt
		}
		h.incidents[key] = x
		h.starts[key.image] = append(h.starts[key.image], now)
		if isPattern := len(h.starts[key.image]) > max(1, pods/2); isPattern {
			h.lastLoss = now
		}
	}
	x.last = end.FinishedAt
	x.seen = now
	downUntil := now
	if runs != nil {
		downUntil = end.FinishedAt
	}
	reason := fmt.Sprintf("%s has crashed: %s, exit code %d", in.pod.ref(), end.Reason, end.ExitCode)
	if downUntil.Sub(x.first) >= h.grace || len(h.starts[key.image]) >= incidentsPerPod*pods {
		return failing(end.StartedAt, "%s", reason)
	}
	return starting("%s", reason)
}

// losses judges a workload by the pods that it has lost through their own fault.
func (h *history) losses(ended []*pod, now time.Time) verdict {
	lost := slices.DeleteFunc(slices.Clone(ended), func(p *pod) bool { return !p.isLost(ended) })
	if len(lost) == 0 {
		return healthy
	}
	p := slices.MaxFunc(lost, func(a, b *pod) int { return a.readyChanged().Compare(b.readyChanged()) })
	at := p.readyChanged()
	if at.After(h.lastLoss) {
		h.lastLoss = at
	}
	if now.Sub(at) >= h.grace {
		return healthy
	}
	x := cmp.Or(h.incidents[culprit{}], &incident{first: at})
	x.seen, h.incidents[culprit{}] = now, x
	reason := explain(p.ref().String()+" was lost", p.Status.Message)
	if at.Sub(x.first) >= h.grace {
		return failing(p.Status.StartTime, "%s", reason)
	}
	return starting("%s", reason)
}
