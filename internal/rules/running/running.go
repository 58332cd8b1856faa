// Package running decides from the reports of clusters how an image runs. DESIGN.md has the model.
package running

import (
	"cmp"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// Level is the feature level from which groups store their clusters, and rollouts ask them.
const Level = 10

// Lapse is how long a group remembers a cluster that no longer reports.
const Lapse = 7 * 24 * time.Hour

// The states of an image at a cluster. Clusters report only the first three.
const (
	Healthy     = "healthy"
	Starting    = "starting"
	Failing     = "failing"
	NotDeployed = "not-deployed"
	Unknown     = "unknown"
)

// These reasons explain the state Unknown of a cluster.
const (
	ReasonSilent = "its reporter is silent"
	ReasonStale  = "it has not reported since the release"
)

// worstFirst orders the states. One that this version does not know comes before all of them.
var worstFirst = []string{Failing, Unknown, NotDeployed, Starting, Healthy}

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
	return sum
}
