// Package running decides from the reports of clusters how an image runs. DESIGN.md has the model.
package running

import (
	"cmp"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// Lapse is how long a group remembers a cluster that no longer reports.
const Lapse = 7 * 24 * time.Hour

// The states of an image at a cluster. Clusters report only the first three.
const (
	Healthy     = "healthy"
	Starting    = "starting"
	Failing     = "failing"
	NotDeployed = "not-deployed"
	Unknown     = "unknown"
	Unused      = "unused" // nothing tests the image, or has to move to it
)

// The roles of a workload.
const (
	Service   = catalogv1.WorkloadRole_WORKLOAD_ROLE_UNSPECIFIED
	Job       = catalogv1.WorkloadRole_WORKLOAD_ROLE_JOB
	Scheduled = catalogv1.WorkloadRole_WORKLOAD_ROLE_SCHEDULED
	Stopped   = catalogv1.WorkloadRole_WORKLOAD_ROLE_STOPPED
	Present   = catalogv1.WorkloadRole_WORKLOAD_ROLE_PRESENT
)

// MaxWithoutTag bounds the workloads that a state names.
const MaxWithoutTag = 5

// IsDone reports whether a wave need not wait for a group in a state.
func IsDone(state string) bool { return state == Healthy || state == Unused }

// These reasons explain the state Unknown of a cluster.
const (
	ReasonSilent = "its reporter is silent"
	ReasonStale  = "it has not reported since the release"
)

// worstFirst orders the states. One that this version does not know comes before all of them.
var worstFirst = []string{Failing, Unknown, NotDeployed, Starting, Healthy, Unused}

// Compare sorts the worst state first.
func Compare(a, b *catalogv1.Running) int {
	return cmp.Compare(slices.Index(worstFirst, a.GetState()), slices.Index(worstFirst, b.GetState()))
}

// Worst returns the worse of two states, with the counts of both. Either may be nil.
func Worst(a, b *catalogv1.Running) *catalogv1.Running {
	if a == nil || b == nil {
		return cmp.Or(a, b)
	}
	if Compare(b, a) < 0 {
		a, b = b, a
	}
	sum := proto.CloneOf(a)
	sum.Ready += b.Ready
	sum.Total += b.Total
	if b.LastLoss.AsTime().After(a.LastLoss.AsTime()) {
		sum.LastLoss = b.LastLoss
	}
	for _, name := range b.WithoutTag {
		if len(sum.WithoutTag) < MaxWithoutTag && !slices.Contains(sum.WithoutTag, name) {
			sum.WithoutTag = append(sum.WithoutTag, name)
		}
	}
	return sum
}
