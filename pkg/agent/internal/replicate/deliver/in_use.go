package deliver

import (
	"context"

	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
)

// holdInUse holds a running image before a tag leaves it. Usually it has its hold already, but a member that was away learns
// of the report and the move together. A hold that fails stops no tag, and the next sweep reports it.
func (dr *Deliverer) holdInUse(ctx context.Context, repo, image string) {
	snap := dr.Desired.Catalog()
	if !dr.Refs.ClusterRuns(snap, image) {
		return
	}
	if stage, _ := dr.Refs.StageOfHold(snap, repo, image, false); stage == refs.InUse {
		_, _ = dr.Registry.HoldInRepository(ctx, repo, image)
	}
}
