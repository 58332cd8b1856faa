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

func (v verdict) fails() bool { return v.state == running.Failing }

// worse returns the worse verdict, or the first of two equal ones. A failed pull is the least of failures, since the
// registry may be its cause.
func worse(a, b verdict) verdict {
	if a.state == running.Healthy {
		return b
	}
	if b.fails() && !a.fails() {
		return b
	}
	if b.fails() && a.cannotPull && !b.cannotPull {
		return b
	}
	return a
}

// explain joins the reason and the message that Kubernetes gives for something.
func explain(reason, message string) string { return strings.TrimSuffix(reason+": "+message, ": ") }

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
	hook         bool
	byDigest     bool // the pod names the digest, so its tag does not matter
	lastLoss     time.Time
}

// as gives some findings a role.
func as(role catalogv1.WorkloadRole, found []observation) []observation {
	for i := range found {
		found[i].role = role
	}
	return found
}

// judge returns the report on some objects.
func (m *memory) judge(all *objects, now time.Time) *adminv1.ReportClusterRequest {
	var found []observation
	workloads := findWorkloads(all)
	for _, w := range workloads {
		w.history = m.historyOf(w, now)
		w.observations = w.judge(now)
		for i := range w.observations {
			w.observations[i].workload = w.ref
		}
		found = append(found, w.observations...)
	}
	found = slices.Concat(found, m.endRound(now), judgeCronJobs(all.cronJobs), newFlux(all, workloads, now).judge())
	return &adminv1.ReportClusterRequest{Images: entries(byImage(found)), Workloads: entries(byWorkload(found))}
}

// byImage returns what runs, without its workloads. An image that is only present is left out if another finding judges it.
func byImage(found []observation) (out []observation) {
	judged := map[string]bool{}
	for _, f := range found {
		if f.role != running.Present && !running.IsTemplate(f.role) {
			judged[f.name], judged[f.digest] = true, true
		}
	}
	for _, f := range found {
		isReplaced := f.role == running.Present && judged[cmp.Or(f.digest, f.name)]
		if !isReplaced && !running.IsTemplate(f.role) {
			out = append(out, observation{image: f.image, verdict: f.verdict, ready: f.ready, total: f.total})
		}
	}
	return out
}

// byWorkload returns the findings for the report by workload. It removes the tag of an image that a pod names by digest.
func byWorkload(found []observation) (out []observation) {
	for _, f := range found {
		if colon := strings.LastIndex(f.name, ":"); f.byDigest && colon > strings.LastIndex(f.name, "/") {
			f.name = f.name[:colon]
		}
		out = append(out, f)
	}
	return out
}

// oddName replaces a name that a site would refuse. A digest counts under any name.
const oddName = "invalid-name"

// entries returns one valid entry for each image, workload and role.
func entries(found []observation) (report []*adminv1.ReportedImage) {
	for _, f := range sumUp(found) {
		entry := &adminv1.ReportedImage{
			Name:   f.name,
			Digest: f.digest,
			State:  f.state,
			Ready:  f.ready,
			Total:  f.total,
			Reason: running.ShortText(f.reason),
			Role:   f.role,
		}
		entry.CannotPull = f.cannotPull
		if f.workload != (ref{}) {
			entry.Workload = f.workload.String()
			entry.Hook = f.hook
		}
		if !f.lastLoss.IsZero() {
			entry.LastLoss = timestamppb.New(f.lastLoss)
		}
		if _, err := running.ReadImage(entry); err != nil {
			if entry.Digest == "" {
				continue
			}
			entry.Name = oddName
		}
		report = append(report, entry)
	}
	return report
}

func sumUp(found []observation) (sums []observation) {
	slices.SortStableFunc(found, compareObservations)
	for _, f := range found {
		if len(sums) == 0 || compareObservations(sums[len(sums)-1], f) != 0 {
			sums = append(sums, f)
			continue
		}
		sum := &sums[len(sums)-1]
		sum.verdict = worse(sum.verdict, f.verdict)
		sum.ready += f.ready
		sum.total += f.total
	}
	return sums
}

func compareObservations(a, b observation) int {
	return cmp.Or(cmp.Compare(a.name, b.name), cmp.Compare(a.digest, b.digest), cmp.Compare(a.role, b.role),
		cmp.Compare(a.workload.Namespace, b.workload.Namespace), cmp.Compare(a.workload.Name, b.workload.Name),
		cmp.Compare(a.workload.Kind, b.workload.Kind))
}
