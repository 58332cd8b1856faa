package deliver

import (
	"context"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// CheckTurn returns a *refs.Wait if several members share this site's storage, and another one of them should
// deliver the record. If that member makes no progress for some time, CheckTurn returns nil, so that this site
// takes over.
func (dr *Deliverer) CheckTurn(ctx context.Context, wanted *catalogv1.Record) error {
	if !dr.Desired.IsStorageShared() {
		return nil
	}

	member := dr.deliveringMember()
	ref := catalog.RefOf(wanted)
	if member == dr.Config.Site {
		return nil
	}

	memberProgress := func() string {
		text, delivered := dr.Remote.ProgressOf(ctx, ref, member)
		if delivered {
			// The member's registry has the record, but this one does not. One of the two may have been replaced,
			// so that they no longer share a storage.
			dr.RecheckSharing(ctx)
		}
		return text
	}
	if dr.Refs.DelegatesTo(ref, wanted.GetRevision(), member, memberProgress) {
		cause := causes.SharedStorage(member)
		return &refs.Wait{For: queue.Member, Reason: causes.Summary(cause), Cause: cause}
	}
	return nil
}

// deliveringMember returns the name of the member that delivers to this site's storage. That is the carrier
// (the member that fetches over the group's link) if it shares the storage, and otherwise the first member
// that shares it.
func (dr *Deliverer) deliveringMember() string {
	roster := dr.Node.Roster()
	switch {
	case dr.Desired.SharesWith(roster.Carrier):
		// This is checked first, because right after a probe of the storage, roster.Sharing lacks the carrier.
		return roster.Carrier
	case !roster.IsCarrier && len(roster.Sharing) > 0:
		return roster.Sharing[0].Site
	}
	return dr.Config.Site
}
