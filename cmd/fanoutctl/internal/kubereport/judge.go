package kubereport

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/rules/running"
)

// verdict is a state with its reason.
type verdict struct {
	state, reason string
	// since is when the attempt began that has failed. It is zero if that is not known.
	since time.Time
	// cannotPull means that the reason is a failed pull.
	cannotPull bool
}

var healthy = verdict{state: running.Healthy}

func starting(format string, args ...any) verdict {
	return verdict{state: running.Starting, reason: fmt.Sprintf(format, args...)}
}

func failing(since time.Time, format string, args ...any) verdict {
	return verdict{state: running.Failing, reason: fmt.Sprintf(format, args...), since: since}
}

func (v verdict) isFailing() bool { return v.state == running.Failing }

// worse returns the worse verdict, or the first of two equal ones. A failed pull is the least of failures, since the
// registry may be its cause.
func worse(a, b verdict) verdict {
	if a.state == running.Healthy {
		return b
	}
	if b.isFailing() && !a.isFailing() {
		return b
	}
	if b.isFailing() && a.cannotPull && !b.cannotPull {
		return b
	}
	return a
}

// joinReason joins the reason and the message that Kubernetes gives for something.
func joinReason(reason, message string) string { return strings.TrimSuffix(reason+": "+message, ": ") }

// image is a name without a digest, and the digest if it is known.
type image struct{ name, digest string }

// digestOf returns the digest in NAME@DIGEST, or "".
func digestOf(text string) string {
	if _, digest, _ := strings.Cut(text, "@"); digests.Valid(digest) {
		return digest
	}
	return ""
}

// observation is what one container or one artifact says about its image.
type observation struct {
	image
	verdict
	ready, total uint32
	workload     ref
	role         catalogv1.WorkloadRole
	isHook       bool
	byDigest     bool // the pod names the digest, so its tag does not matter
	lastLoss     time.Time
}

// withRole gives some findings a role.
func withRole(role catalogv1.WorkloadRole, observations []observation) []observation {
	for i := range observations {
		observations[i].role = role
	}
	return observations
}

// buildReport returns the report on some objects.
func (t *tracker) buildReport(all *objects, now time.Time) *adminv1.ReportClusterRequest {
	var observations []observation
	workloads := findWorkloads(all)
	for _, w := range workloads {
		w.history = t.historyOf(w, now)
		w.observations = w.evaluate(now)
		for i := range w.observations {
			w.observations[i].workload = w.ref
		}
		observations = append(observations, w.observations...)
	}
	observations = slices.Concat(observations, t.endRound(now), evaluateCronJobs(all.cronJobs), newFluxEvaluator(all, workloads, now).evaluate())
	return &adminv1.ReportClusterRequest{Images: reportEntries(byImage(observations)), Workloads: reportEntries(byWorkload(observations))}
}

// byImage returns what runs, without its workloads. An image that is only present is left out if another finding judges it.
func byImage(observations []observation) (out []observation) {
	judged := map[string]bool{}
	for _, f := range observations {
		if f.role != running.Present && !running.IsTemplate(f.role) {
			judged[f.name], judged[f.digest] = true, true
		}
	}
	for _, f := range observations {
		isReplaced := f.role == running.Present && judged[cmp.Or(f.digest, f.name)]
		if !isReplaced && !running.IsTemplate(f.role) {
			out = append(out, observation{image: f.image, verdict: f.verdict, ready: f.ready, total: f.total})
		}
	}
	return out
}

// byWorkload returns the findings for the report by workload. It removes the tag of an image that a pod names by digest.
func byWorkload(observations []observation) (out []observation) {
	for _, obs := range observations {
		if colon := strings.LastIndex(obs.name, ":"); obs.byDigest && colon > strings.LastIndex(obs.name, "/") {
			obs.name = obs.name[:colon]
		}
		out = append(out, obs)
	}
	return out
}

// placeholderName replaces a name that a site would refuse. A digest counts under any name.
const placeholderName = "invalid-name"

// reportEntries returns one valid entry for each image, workload and role.
func reportEntries(observations []observation) (report []*adminv1.ReportedImage) {
	for _, obs := range mergeObservations(observations) {
		entry := &adminv1.ReportedImage{
			Name:   obs.name,
			Digest: obs.digest,
			State:  obs.state,
			Ready:  obs.ready,
			Total:  obs.total,
			Reason: running.ShortText(obs.reason),
			Role:   obs.role,
		}
		entry.CannotPull = obs.cannotPull
		if obs.workload != (ref{}) {
			entry.Workload = obs.workload.String()
			entry.Hook = obs.isHook
		}
		if !obs.lastLoss.IsZero() {
			entry.LastLoss = timestamppb.New(obs.lastLoss)
		}
		if _, err := running.ReadImage(entry); err != nil {
			if entry.Digest == "" {
				continue
			}
			entry.Name = placeholderName
		}
		report = append(report, entry)
	}
	return report
}

func mergeObservations(observations []observation) (sums []observation) {
	slices.SortStableFunc(observations, compareObservations)
	for _, obs := range observations {
		if len(sums) == 0 || compareObservations(sums[len(sums)-1], obs) != 0 {
			sums = append(sums, obs)
			continue
		}
		sum := &sums[len(sums)-1]
		sum.verdict = worse(sum.verdict, obs.verdict)
		sum.ready += obs.ready
		sum.total += obs.total
	}
	return sums
}

func compareObservations(a, b observation) int {
	return cmp.Or(cmp.Compare(a.name, b.name), cmp.Compare(a.digest, b.digest), cmp.Compare(a.role, b.role),
		cmp.Compare(a.workload.Namespace, b.workload.Namespace), cmp.Compare(a.workload.Name, b.workload.Name),
		cmp.Compare(a.workload.Kind, b.workload.Kind))
}
