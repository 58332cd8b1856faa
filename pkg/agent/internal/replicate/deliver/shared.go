package deliver

import (
	"context"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/agent/internal/status/causes"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// doubtEvery is the least time between two probes that waiting refs cause.
const doubtEvery = 20 * time.Second

// CheckTurn returns a *refs.Wait if another member should deliver a record to the shared storage.
func (dr *Deliverer) CheckTurn(ctx context.Context, wanted *catalogv1.Record) error {
	if !dr.Desired.Shared() {
		return nil
	}
	set, ref := dr.Node.Roster().Sharing, catalog.RefOf(wanted)
	if len(set) == 0 || set[0].Site == dr.Config.Site {
		return nil
	}
	first := set[0].Site
	progress := func() string {
		text, delivered := dr.AskProgress(ctx, ref, first)
		if delivered { // but not to this registry, so one of the two may have been replaced
			dr.CheckSharing(ctx, time.Now().Add(-doubtEvery))
		}
		return text
	}
	if dr.Refs.LeavesTo(ref, wanted.GetRevision(), first, progress) {
		cause := causes.SharedStorage(first)
		return &refs.Wait{For: queue.Member, Reason: cause.GetSummary(), Cause: cause}
	}
	return nil
}
