// Package running decides from the reports of clusters how an image runs. DESIGN.md has the model.
package running

import (
	"cmp"
	"fmt"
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

// Describe returns a state in words, such as "failing in cluster east, 0 of 2 ready: CrashLoopBackOff".
func Describe(r *catalogv1.Running) string {
	text := r.GetState()
	switch text {
	case NotDeployed:
		text = "not deployed"
	case Unknown:
		text = "health unknown"
	}
	if r.GetCluster() != "" && r.GetState() != Healthy {
		text += " in cluster " + r.GetCluster()
	}
	if r.GetTotal() > 0 {
		text += fmt.Sprintf(", %d of %d ready", r.GetReady(), r.GetTotal())
	}
	if r.GetReason() != "" {
		text += ": " + r.GetReason()
	}
	return text
}
