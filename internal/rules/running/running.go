// Package running decides from the reports of clusters whether an image is deployed and healthy.
//
// A cluster is a place that runs images, such as a Kubernetes cluster. Its reporter sends the images and the health
// of its workloads to a site. Rollouts use the result to wait until a release is healthy. DESIGN.md has the model.
package running

import (
	"cmp"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// ForgetAfter is how long a group remembers a cluster that no longer reports.
const ForgetAfter = 7 * 24 * time.Hour

// These are the states of an image at a cluster. Clusters report only the first three, and the agent derives
// the others.
const (
	Healthy     = "healthy"
	Starting    = "starting"
	Failing     = "failing"
	NotDeployed = "not-deployed" // A workload must still move to the image.
	Unknown     = "unknown"      // There is no current report.
	Unused      = "unused"       // No workload tests the image or has to move to it.
)

// These are the roles in which a workload uses an image.
const (
	Service   = catalogv1.WorkloadRole_WORKLOAD_ROLE_UNSPECIFIED // pods that should keep running
	Job       = catalogv1.WorkloadRole_WORKLOAD_ROLE_JOB         // one run of a Job
	Scheduled = catalogv1.WorkloadRole_WORKLOAD_ROLE_SCHEDULED   // the template of a CronJob
	Stopped   = catalogv1.WorkloadRole_WORKLOAD_ROLE_STOPPED     // the template of a service without a current pod
	Present   = catalogv1.WorkloadRole_WORKLOAD_ROLE_PRESENT     // a pod that proves nothing, such as an old one
)

// MaxWithoutTag is the maximum length of catalogv1.Running.WithoutTag, which lists workloads that still use a
// tag that a rollback has removed.
const MaxWithoutTag = 5

// IsDone reports whether a wave of a rollout can stop waiting for a group that has this state.
func IsDone(state string) bool { return state == Healthy || state == Unused }

// These reasons explain the state Unknown of a cluster.
const (
	ReasonSilent = "its reporter is silent"
	ReasonStale  = "it has not reported since the release"
)

// worstFirst lists the states from the worst to the best. A state that this version does not know counts as
// worse than all of them.
var worstFirst = []string{Failing, Unknown, NotDeployed, Starting, Healthy, Unused}

// Compare orders results by their states, the worst first.
func Compare(a, b *catalogv1.Running) int {
	return cmp.Compare(slices.Index(worstFirst, a.GetState()), slices.Index(worstFirst, b.GetState()))
}

// Worst combines two results. It returns the worse one, with the sums of their pod counts, the later of the
// times at which they last lost a pod, and up to MaxWithoutTag workloads from WithoutTag of both. If one
// result is nil, it returns the other. It modifies neither.
func Worst(a, b *catalogv1.Running) *catalogv1.Running {
	if a == nil {
		return b
	}
	if b == nil {
		return a
	}
	worse, better := a, b
	if Compare(b, a) < 0 {
		worse, better = b, a
	}

	combined := proto.CloneOf(worse)
	combined.Ready += better.Ready
	combined.Total += better.Total
	if better.LastLoss.AsTime().After(worse.LastLoss.AsTime()) {
		combined.LastLoss = better.LastLoss
	}
	for _, name := range better.WithoutTag {
		if len(combined.WithoutTag) < MaxWithoutTag && !slices.Contains(combined.WithoutTag, name) {
			combined.WithoutTag = append(combined.WithoutTag, name)
		}
	}
	return combined
}
