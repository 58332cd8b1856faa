package tree

import (
	"cmp"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree/internal/message"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// offer is the part of a child's demand that this group can serve on one stream. The demand is the set of
// repositories that the child and the groups below it subscribe to. This group can serve less than that while
// it is itself waiting for the records of some of these repositories.
//
// For example, a child subscribes to app/** and db/**, and this group has received only app/** so far. It
// offers app/**, and tells the child so. When the records of db/** have arrived here, the offer grows.
type offer struct {
	// demand is the child's demand. During an unfinished resync (a transfer of the whole catalog), it is the
	// demand with which that resync began, so that a change of the subscriptions doesn't restart the resync.
	demand *catalogv1.Scope

	// part is the offer itself: the child's demand, limited to the repositories whose records this group has.
	// It is nil until view has computed it for the current demand.
	part *catalogv1.Scope
	// scopeHash is the hash of the repositories that this group's catalog covered when view last computed the
	// offered part.
	scopeHash string

	// announced is the part that was last announced to the child. At first it is the child's whole demand.
	announced *catalogv1.Scope
	// hasSent is set once a message of records was sent.
	hasSent bool
}

// view returns the view of a catalog from which the child is served. It computes o.part again if the set of
// repositories that the catalog covers has changed.
func (o *offer) view(snap *catalog.Snapshot) catalog.View {
	if scopeHash := snap.Position().GetScope(); o.part == nil || scopeHash != o.scopeHash {
		o.part = snap.Part(o.demand)
		o.scopeHash = scopeHash
	}
	return snap.Offer(o.part)
}

// setDemand replaces the demand. The next call of view computes the part for it.
func (o *offer) setDemand(demand *catalogv1.Scope) {
	o.demand = demand
	o.part = nil
}

// hasGrown reports whether the offered part now has repositories that were not announced to the child. It is
// false until a message was sent.
func (o *offer) hasGrown() bool {
	if !o.hasSent || proto.Equal(o.announced, o.part) {
		return false
	}
	return !catalog.Covers(o.announced, o.part)
}

// announceDemand is called for each message of records. It adds the offered part of the demand to the message,
// if that has changed since it was last announced.
func (o *offer) announceDemand(msg *treev1.Records) {
	o.hasSent = true
	if !proto.Equal(o.announced, o.part) {
		o.announced = o.part
		msg.Demand = o.part
	}
}

// resumableResync returns the progress of the unfinished resync that a child reports in its hello, its first
// message on a stream. It returns nil if there is none, or if the resync has repositories that the child no
// longer requests.
func resumableResync(hello *treev1.Hello) *catalogv1.ResyncProgress {
	if p := hello.GetProgress(); p != nil && catalog.Covers(hello.GetDemand(), p.GetDemand()) {
		return p
	}
	return nil
}

// checkReportedCatalog returns an error if a child's hello has a malformed description of its catalog, or of
// its unfinished resync.
func checkReportedCatalog(hello *treev1.Hello) error {
	// holding describes the records that the child already has. partial is set if the child asks for a partial
	// catalog, which has only the records that its own registries need.
	holding := hello.GetHolding()
	partial := hello.GetPartial()
	err := cmp.Or(
		catalog.ValidateScope(holding.GetDemand()),
		catalog.ValidatePartial(holding.GetPartial()),
		catalog.ValidatePartial(partial),
	)
	if err != nil {
		return message.Errorf("the catalog of %s: %v", hello.GetGroup(), err)
	}

	isTooLarge := len(holding.GetSum()) > maxPositionSumBytes || len(hello.GetRefs()) > catalog.MaxRefHashes
	asksWrongly := partial != nil && !mayRequestPartial(hello)
	if isTooLarge || asksWrongly {
		return message.Errorf("malformed description of the catalog of %s", hello.GetGroup())
	}
	return checkResyncProgress(hello.GetProgress())
}

// mayRequestPartial reports whether a child's request for a partial catalog is allowed. The request must be for
// the child's own group, and the child must report which records it already has.
func mayRequestPartial(hello *treev1.Hello) bool {
	return hello.GetPartial().GetGroup() == hello.GetGroup() && hello.GetHolding() != nil
}

// checkResyncProgress returns an error if the progress that a child reports for its resync is malformed. A nil
// progress is valid.
func checkResyncProgress(progress *catalogv1.ResyncProgress) error {
	position := progress.GetPosition()
	hasValidText := message.ValidText(progress.GetId(), position.GetEpoch(), position.GetScope())
	if !hasValidText || len(position.GetSum()) > maxPositionSumBytes {
		return message.Errorf("malformed progress of a resync")
	}
	if err := catalog.ValidateScope(progress.GetDemand()); err != nil {
		return message.Errorf("progress of a resync: %v", err)
	}
	return nil
}

// Received returns the part of this group's demand for which a snapshot has the records. It returns nil if
// the snapshot has the records of the whole demand, or if that is not known.
func (n *Node) Received(snap *catalog.Snapshot) *catalogv1.Scope {
	demand, _ := n.demandOf(snap)
	return snap.Received(demand)
}

// ExpectsMore reports whether the group still waits for the records of some repositories. received is a result
// of [Node.Received]. Repositories that headquarters does not grant to this group don't count, because their
// records never arrive.
func (n *Node) ExpectsMore(received *catalogv1.Scope) bool {
	hasWholeDemand := received == nil || proto.Equal(received, n.demand())
	if hasWholeDemand {
		return false
	}

	// Cut leaves only the granted part of the demand.
	granted := catalog.Union(n.Catalog().Cut(n.cfg.Group, n.demand()))
	hasAllGranted := proto.Equal(received, granted) || catalog.Covers(received, granted)
	return !hasAllGranted
}
