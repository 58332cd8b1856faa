package deliver

import (
	"context"

	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
)

// holdInUse protects an image from garbage collection with a hold if a cluster still runs it. It is called
// before a tag moves away from the image.
//
// Usually the image already has its hold. But a member that was offline gets the cluster's report and the move
// of the tag at the same time. If the hold fails, the tag still moves, and the next sweep reports the failure.
func (dr *Deliverer) holdInUse(ctx context.Context, repo, image string) {
	snap := dr.Desired.Catalog()
	if !dr.Refs.ClusterRuns(snap, image) {
		return
	}
	// The stage is the reason for which a hold is needed. Nodes pull from the image's own repository, so the
	// hold must be there, and not in the private one.
	if stage, _ := dr.Refs.StageOfHold(snap, repo, image, false /* private */); stage == refs.InUse {
		_, _ = dr.Registry.HoldInRepository(ctx, repo, image)
	}
}
