package reconciler

import (
	"context"
	"time"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// Several members of a group can use the same registry, or registries on the same storage. Each of them then sees the
// changes that the others make.

// syncTimeout bounds the wait for the leader in checkCatalogCurrent.
const syncTimeout = 5 * time.Second

// checkSharing makes sure that this site knows which members share its storage, since the meaning of a changed
// tag depends on that. observed is the digest that the registry serves for the tag.
func (r *Reconciler) checkSharing(ctx context.Context, facts *refFacts, observed string) {
	r.Sharing.Check(ctx)

	// Check the sharing again if another member has published a push to the shared registry, but this site
	// still sees the image that it last stored for the tag (Base). There are two explanations: somebody has
	// pushed that image again, or this agent now reaches only a copy of the registry. In the second case, the
	// agent must not publish the image.
	servesEarlierImage := observed != "" && observed == facts.state.Base && observed != catalog.TagDigest(facts.wanted)
	if servesEarlierImage && r.Desired.SharesWith(facts.wanted.GetOrigin()) {
		r.Sharing.Recheck(ctx)
	}
}

// checkCatalogCurrent returns an error unless the facts are based on the group's newest record. Another member
// may have delivered a newer record to the shared storage, and this site would undo that delivery as drift.
// The check asks the leader, since a member that was cut off does not know how far it is behind.
func (r *Reconciler) checkCatalogCurrent(ctx context.Context, facts *refFacts) error {
	ctx, cancel := context.WithTimeout(ctx, syncTimeout)
	defer cancel()
	// Root is empty while the group has no leader.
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
