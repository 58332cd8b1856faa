package reconciler

import (
	"context"
	"time"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// syncTimeout bounds the wait for the leader in checkCatalogCurrent.
const syncTimeout = 5 * time.Second

// checkSharing makes sure that it is known which members use this registry. The meaning of a tag depends on that.
func (r *Reconciler) checkSharing(ctx context.Context, facts *refFacts, observed string) {
	r.Sharing.Check(ctx)

	// If another member has published a push to this registry, and the tag is as it was before, somebody has pushed the
	// older image again. Or this agent now talks to a copy of the registry, and must not publish that image.
	servesEarlierImage := observed != "" && observed == facts.state.Base && observed != catalog.TagDigest(facts.wanted)
	if servesEarlierImage && r.Desired.SharesWith(facts.wanted.GetOrigin()) {
		r.Sharing.Recheck(ctx)
	}
}

// checkCatalogCurrent returns an error unless the group had no newer record when the tag was read. Another member may have
// delivered such a record to the shared storage, and this one would take that for drift, and undo it. Only the leader can
// rule that out: a member that was cut off does not know how far it is behind.
func (r *Reconciler) checkCatalogCurrent(ctx context.Context, facts *refFacts) error {
	ctx, cancel := context.WithTimeout(ctx, syncTimeout)
	defer cancel()
	if r.Node.Roster().Root == "" || r.Node.Sync(ctx) != nil {
		return &refs.Wait{For: queue.Member}
	}
	record, _ := r.Desired.Record(facts.ref)
	isKeptAgain := facts.Unkept && !r.mayTrim(r.Desired.Catalog(), facts.record)
	if record.GetRevision() != facts.record.GetRevision() || isKeptAgain {
		return causes.ErrChanged
	}
	return nil
}
