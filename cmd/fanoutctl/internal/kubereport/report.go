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

// This file builds the report of one round. Each check of a pod or a container returns a verdict. An
// observation ties a verdict to an image and to the workload that uses it. buildReport collects the
// observations of all workloads, and merges those of the same image into one entry with the worst verdict.

// verdict is the result of a check: a state, and the reason for it.
//
// A failing image can roll back a release everywhere, while a starting image only makes a wave wait. So the
// checks return starting whenever the situation is unclear.
type verdict struct {
	// state is running.Healthy, running.Starting or running.Failing.
	state string
	// reason explains a state other than healthy.
	reason string
	// since is when the failed attempt began. It is zero if that is not known.
	since time.Time
	// cannotPull is true if the reason is that a node has failed to pull the image.
	cannotPull bool
}

// healthy is the verdict of a check that has found nothing wrong.
var healthy = verdict{state: running.Healthy}

// starting returns a verdict with the state running.Starting and a formatted reason.
func starting(format string, args ...any) verdict {
	return verdict{state: running.Starting, reason: fmt.Sprintf(format, args...)}
}

// failing returns a verdict with the state running.Failing and a formatted reason. since may be zero.
func failing(since time.Time, format string, args ...any) verdict {
	return verdict{state: running.Failing, reason: fmt.Sprintf(format, args...), since: since}
}

func (v verdict) isFailing() bool { return v.state == running.Failing }

// worse returns the worse of two verdicts, or a if they are equally bad. From best to worst, the order is:
// healthy, starting, failing because of a failed pull, and failing for another reason. A failed pull ranks
// lower because the registry may be its cause.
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

// joinReason joins the reason and the message of a status in Kubernetes with a colon. The message may be
// empty.
func joinReason(reason, message string) string { return strings.TrimSuffix(reason+": "+message, ": ") }

// image identifies an image. name never includes a digest, and digest is empty if it is not known.
type image struct{ name, digest string }

// digestOf returns the digest in NAME@DIGEST. It returns "" if text has no valid digest.
func digestOf(text string) string {
	_, digest, _ := strings.Cut(text, "@")
	if digests.Valid(digest) {
		return digest
	}
	return ""
}

// observation is the verdict on an image that follows from one container or volume, or from one artifact that Flux
// or Argo CD applies.
type observation struct {
	image
	verdict

	// ready and total are the numbers of ready and of expected pods that this observation adds to the image's counts.
	ready, total uint32

	// workload is the workload that uses the image, and role is how it uses it:
	//
	//   - running.Service, the zero value: its pods should keep running.
	//   - running.Job: it is one run of a Job.
	//   - running.Scheduled or running.Stopped: only a pod template names the image.
	//   - running.Present: the image is there but proves nothing, as in a pod of an earlier template.
	workload ref
	role     catalogv1.WorkloadRole
	// isHook is true for a Job that Helm or Argo CD runs as a step of an installation.
	isHook bool

	// byDigest is true if the pod names the image by its digest, so that its tag does not matter.
	byDigest bool
	// lastLoss is when the workload last lost a pod. A rollout measures from then how long the image stays healthy.
	lastLoss time.Time
}

// withRole sets the role of all observations, and returns the same slice.
func withRole(role catalogv1.WorkloadRole, observations []observation) []observation {
	for i := range observations {
		observations[i].role = role
	}
	return observations
}

// buildReport evaluates the objects of one round, updates the histories, and returns the report for the site.
// The report has the result twice: by workload, and by image. Older sites use the list by image, and so does
// retention, which must not delete an image that runs.
func (t *tracker) buildReport(all *objects, now time.Time) *adminv1.ReportClusterRequest {
	var observations []observation
	workloads := findWorkloads(all)
	for _, w := range workloads {
		w.history = t.touchHistory(w, now)
		w.observations = w.evaluate(now)
		for i := range w.observations {
			w.observations[i].workload = w.ref
		}
		observations = append(observations, w.observations...)
	}

	deletedBeforeHealthy := t.endRound(now)
	observations = append(observations, deletedBeforeHealthy...)
	observations = append(observations, evaluateCronJobs(all.cronJobs)...)

	// Artifacts with manifests come last, since their verdicts depend on the observations of the workloads.
	observations = append(observations, newFluxEvaluator(all, workloads, now).evaluate()...)
	observations = append(observations, evaluateApplications(all.applications, workloads, now)...)

	return &adminv1.ReportClusterRequest{
		Images:    reportEntries(byImage(observations)),
		Workloads: reportEntries(byWorkload(observations)),
	}
}

// byImage returns the observations for the report by image, with their workloads and roles removed.
func byImage(observations []observation) (out []observation) {
	inUse := imagesInUse(observations)
	for _, obs := range observations {
		if running.IsTemplate(obs.role) {
			continue // the image does not run
		}

		// An image that is only present, as in an old pod, must not spoil the verdict of a service or a job that
		// uses the same image. The images are compared by digest, or by name if the digest is unknown.
		if obs.role == running.Present && inUse[cmp.Or(obs.digest, obs.name)] {
			continue
		}
		out = append(out, observation{image: obs.image, verdict: obs.verdict, ready: obs.ready, total: obs.total})
	}
	return out
}

// imagesInUse returns a set with both the name and the digest of each image that a service or a job uses.
func imagesInUse(observations []observation) map[string]bool {
	inUse := map[string]bool{}
	for _, obs := range observations {
		if obs.role == running.Present || running.IsTemplate(obs.role) {
			continue
		}
		inUse[obs.name] = true
		inUse[obs.digest] = true
	}
	return inUse
}

// byWorkload returns the observations for the report by workload. If a pod names an image by its digest, the
// tag is removed from the image's name, because the pod does not follow that tag.
func byWorkload(observations []observation) (out []observation) {
	for _, obs := range observations {
		if obs.byDigest {
			obs.name = withoutTag(obs.name)
		}
		out = append(out, obs)
	}
	return out
}

// withoutTag returns the name of an image without its tag.
func withoutTag(name string) string {
	// A colon before the last slash belongs to the registry's port.
	if colon := strings.LastIndex(name, ":"); colon > strings.LastIndex(name, "/") {
		return name[:colon]
	}
	return name
}

// placeholderName replaces the name of an image that a site would reject. The entry is still useful, since a
// site recognizes a digest under any name.
const placeholderName = "invalid-name"

// reportEntries converts observations to the entries of a report: one for each combination of image, workload
// and role. It sorts observations in place.
func reportEntries(observations []observation) (report []*adminv1.ReportedImage) {
	for _, obs := range mergeObservations(observations) {
		entry := newEntry(obs)

		// The site checks each entry with ReadImage.
		if _, err := running.ReadImage(entry); err != nil {
			if entry.Digest == "" {
				continue // without its name, nothing would identify the image
			}
			entry.Name = placeholderName
		}
		report = append(report, entry)
	}
	return report
}

// newEntry converts one observation to an entry of a report.
func newEntry(obs observation) *adminv1.ReportedImage {
	entry := &adminv1.ReportedImage{
		Name:       obs.name,
		Digest:     obs.digest,
		State:      obs.state,
		Ready:      obs.ready,
		Total:      obs.total,
		Reason:     running.ShortText(obs.reason),
		Role:       obs.role,
		CannotPull: obs.cannotPull,
	}
	if obs.workload != (ref{}) { // the report by image names no workloads
		entry.Workload = obs.workload.String()
		entry.Hook = obs.isHook
	}
	if !obs.lastLoss.IsZero() {
		entry.LastLoss = timestamppb.New(obs.lastLoss)
	}
	return entry
}

// mergeObservations merges the observations that have the same image, role and workload. The result has the
// worst of their verdicts, and the sums of their pod counts. It sorts observations in place.
func mergeObservations(observations []observation) (merged []observation) {
	slices.SortStableFunc(observations, compareObservations)
	for _, obs := range observations {
		if len(merged) == 0 || compareObservations(merged[len(merged)-1], obs) != 0 {
			merged = append(merged, obs)
			continue
		}

		last := &merged[len(merged)-1]
		last.verdict = worse(last.verdict, obs.verdict)
		last.ready += obs.ready
		last.total += obs.total
	}
	return merged
}

// compareObservations orders observations by image, role and workload.
func compareObservations(a, b observation) int {
	return cmp.Or(
		cmp.Compare(a.name, b.name),
		cmp.Compare(a.digest, b.digest),
		cmp.Compare(a.role, b.role),
		cmp.Compare(a.workload.Namespace, b.workload.Namespace),
		cmp.Compare(a.workload.Name, b.workload.Name),
		cmp.Compare(a.workload.Kind, b.workload.Kind),
	)
}
