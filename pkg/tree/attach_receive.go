package tree

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree/internal/message"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// This file has what a child group does with the messages of its parent. Each message of records is committed to the
// catalog as one import. It has either the latest changes, or a part of a resync, in which the parent sends the records
// of the child's demand (the repositories that it and the groups below it subscribe to). Heartbeats carry everything
// else, such as freezes, signing keys and the access table.
//
// A parent has a foreign epoch if its catalog does not continue the child's own. It must then send no records.

// receive processes the messages that the parent sends after its welcome, until the stream ends. It commits
// each message before it reads the next, so the flow control of gRPC limits the data in flight.
//
// It calls startUpdates after each heartbeat. By then the group has the settings from headquarters.
func (a *attachClient) receive(s *attachSession, routes *parentRoutes, startUpdates func()) error {
	if err := a.restoreFreezes(s.live.ctx, s.welcome.GetFreezes()); err != nil {
		return err
	}

	imports := importState{ancestors: s.welcome.GetAncestors(), demand: s.hello.GetDemand()}
	var heartbeats heartbeatState
	for {
		resp, err := s.stream.Recv()
		if err != nil {
			return err
		}
		s.live.touch()

		switch kind := resp.GetKind().(type) {
		case *treev1.AttachResponse_Records:
			if err := a.applyRecords(s, kind.Records, &imports); err != nil {
				return err
			}
		case *treev1.AttachResponse_Heartbeat:
			if err := a.applyHeartbeat(s.live.ctx, s.welcome, kind.Heartbeat, &heartbeats); err != nil {
				return err
			}
			if err := a.checkPartialNotFrozen(s.hello); err != nil {
				return err
			}
			startUpdates()
		case *treev1.AttachResponse_Parents:
			if err := checkParents(kind.Parents); err != nil {
				return err
			}
			routes.setMembers(kind.Parents)
		case *treev1.AttachResponse_Redirect:
			return errAttachAgain
		default:
			return message.Errorf("%T after the welcome", kind)
		}
	}
}

// importState has what the next import of a stream needs besides its message.
type importState struct {
	// ancestors are the earlier epochs that the parent's catalog continues. Only the first import needs them.
	ancestors []*catalogv1.Ancestor
	// demand is the part of the group's demand that the parent's records cover.
	demand *catalogv1.Scope
}

// applyRecords imports one message of records, and updates state with it. An error ends the stream.
func (a *attachClient) applyRecords(s *attachSession, msg *treev1.Records, state *importState) error {
	if s.welcome.GetForeignEpoch() {
		return message.Errorf("records of a foreign epoch")
	}
	// If the parent has only a part of the demand so far, the message names that part.
	if d := msg.GetDemand(); d != nil {
		if err := catalog.ValidateScope(d); err != nil {
			return message.Errorf("the demand of the records: %v", err)
		}
		state.demand = d
	}

	// No message is read during the import, so that time must not count as silence of the parent.
	s.live.busy.Store(true)
	imp := importOf(msg, state.ancestors, state.demand)
	if msg.GetPartial() {
		imp.Partial = catalog.GrantedPartial(s.hello.GetPartial(), imp)
	}
	err := a.importRecords(s.live.ctx, msg, imp)
	s.live.busy.Store(false)
	if err != nil {
		return err
	}

	state.ancestors = nil
	s.live.touch()
	a.ackDue.Notify()
	return nil
}

// checkPartialNotFrozen returns errAttachAgain if the hello has requested a partial catalog, but the group has been
// frozen before it got one. A partial catalog has only the records of the tags that the group keeps now, so it
// would lack the tags that the group had at the start of the freeze.
func (a *attachClient) checkPartialNotFrozen(hello *treev1.Hello) error {
	node := a.leader.node
	if hello.GetPartial() != nil && node.isFrozenWithFullCatalog(node.Catalog()) {
		return fmt.Errorf("%w: the group is frozen, and needs the records of older tags", errAttachAgain)
	}
	return nil
}

// heartbeatState has the contents of the earlier heartbeats of one stream. A heartbeat leaves out the parts
// that have not changed.
type heartbeatState struct {
	// access is the last access table that the parent has sent.
	access *catalogv1.Access
	// keys are the last signing keys that the parent has sent.
	keys *treev1.Trust
	// rest restores the fields that the parent leaves out while the stream is idle.
	rest restingReceiver
}

// applyHeartbeat records everything that a heartbeat reports, and updates state with it. An error ends the
// stream.
func (a *attachClient) applyHeartbeat(
	ctx context.Context, welcome *treev1.Welcome, heartbeat *treev1.Heartbeat, state *heartbeatState,
) error {
	state.rest.restore(heartbeat)
	a.noteHeartbeat(heartbeat)
	a.storeCloneReport(heartbeat.GetCloned())
	a.noteHead(heartbeat.GetHead())

	state.keys = cmp.Or(heartbeat.GetTrust(), state.keys)
	if err := a.noteTrust(ctx, welcome, state.keys); err != nil {
		return err
	}

	a.updateBehindState(welcome, heartbeat.GetPosition())
	if err := a.noteCutOff(welcome.GetGroup(), heartbeat.GetCutOff()); err != nil {
		return err
	}
	if err := a.noteUnpublished(heartbeat.GetUnpublished()); err != nil {
		return err
	}
	if err := a.storeFreezesAbove(ctx, welcome, heartbeat); err != nil {
		return err
	}

	if received := heartbeat.GetAccess(); received != nil {
		state.access = received
	}
	return a.storeAccess(ctx, welcome, state.access)
}

// noteTrust adopts the signing keys that the parent has sent last. If the parent has a foreign epoch, its keys
// are used only to check whether it is the successor of this group's headquarters.
func (a *attachClient) noteTrust(ctx context.Context, welcome *treev1.Welcome, keys *treev1.Trust) error {
	if welcome.GetForeignEpoch() {
		return a.followSuccessor(ctx, welcome, keys)
	}
	a.leader.node.trust.receive(keys)
	return nil
}

// storeFreezesAbove stores the freezes of the groups above this one, if the heartbeat shows that they have
// changed. The parent reports its own freeze and the freezes of the groups above it.
func (a *attachClient) storeFreezesAbove(
	ctx context.Context, welcome *treev1.Welcome, heartbeat *treev1.Heartbeat,
) error {
	node := a.leader.node
	now := node.cfg.Env.Now()
	parent := welcome.GetGroup()
	if welcome.GetForeignEpoch() && isFromHeadquarters(welcome) {
		// Keep the stored freezes. The parent is not the headquarters that this group follows, so it may not know
		// about a freeze that the followed headquarters has set.
		return nil
	}

	isOwn := func(f *catalogv1.Freeze) bool { return f.GetGroup() == node.cfg.Group }
	stored := slices.DeleteFunc(node.Catalog().Freezes(now), isOwn)

	reported, err := reportedFreezes(parent, heartbeat, now)
	if err != nil {
		return err
	}
	above := addUnreportableFreezes(reported, stored, parent, heartbeat)
	slices.SortFunc(above, func(x, y *catalogv1.Freeze) int {
		return strings.Compare(x.GetGroup(), y.GetGroup())
	})
	if sameFreezes(above, stored) {
		return nil
	}

	setFreezes := &catalogv1.SetFreezesAbove{Freezes: above}
	change := &catalogv1.Change{Kind: &catalogv1.Change_SetFreezesAbove{SetFreezesAbove: setFreezes}}
	results, err := a.leader.propose(ctx, leaderActor, []*catalogv1.Change{change})
	if err != nil {
		return fmt.Errorf("storing freezes: %w", err)
	}
	if err := results[0].Err; err != nil && !errors.Is(err, catalog.ErrUnchanged) {
		return fmt.Errorf("%w: the freezes that the parent reported: %w", ErrRefused, err)
	}
	return nil
}

// reportedFreezes returns the freezes in the parent's heartbeat that have not ended. It returns an error if the
// parent reports on a group that is neither itself nor above it.
func reportedFreezes(parent string, heartbeat *treev1.Heartbeat, now time.Time) ([]*catalogv1.Freeze, error) {
	var freezes []*catalogv1.Freeze
	for _, f := range heartbeat.GetFreezes() {
		if !grouppath.Within(parent, f.GetGroup()) {
			return nil, message.Errorf("group %.80q reports a freeze of %.80q, which is not above it", parent,
				f.GetGroup())
		}
		if f.GetUntil().AsTime().After(now) {
			freezes = append(freezes, f)
		}
	}
	return freezes, nil
}

// addUnreportableFreezes appends to freezes those of the stored freezes that the parent is unable to report.
func addUnreportableFreezes(
	freezes, stored []*catalogv1.Freeze, parent string, heartbeat *treev1.Heartbeat,
) []*catalogv1.Freeze {
	parentHasCatalog := heartbeat.GetPosition().GetEpoch() != ""
	for _, f := range stored {
		isListed := slices.ContainsFunc(freezes, func(o *catalogv1.Freeze) bool { return o.GetGroup() == f.GetGroup() })
		switch {
		case grouppath.Below(f.GetGroup(), parent):
			// The parent is a fallback parent, a group further up. The frozen group is between it and this group.
			freezes = append(freezes, f)
		case !parentHasCatalog && !isListed:
			// The parent may have lost the freeze with its data.
			freezes = append(freezes, f)
		}
	}
	return freezes
}

// importRecords commits one message of records. imp is the import that was built from msg. The manifests are
// stored first, so that they are available when a record appears in the catalog.
func (a *attachClient) importRecords(ctx context.Context, msg *treev1.Records, imp *catalogv1.Import) error {
	node := a.leader.node
	if len(msg.GetRecords()) > maxRecvRecords || len(msg.GetManifests()) > maxManifests {
		return message.Errorf("%d records and %d manifests in one message", len(msg.GetRecords()),
			len(msg.GetManifests()))
	}
	if err := checkManifests(msg.GetManifests()); err != nil {
		return err
	}

	if len(msg.GetManifests()) > 0 && node.cfg.Manifests != nil {
		if err := node.cfg.Manifests.Put(msg.GetManifests()); err != nil {
			// The import continues, because missing manifests are fetched when they are needed.
			node.log.Warn("storing manifests that came with records", "error", err)
		}
	}

	if imp.End {
		if err := a.keepTombstones(ctx, imp); err != nil {
			return err
		}
	}

	revisionBefore := node.Catalog().Reached().GetRevision()
	if err := a.commitImport(ctx, imp); err != nil {
		return err
	}

	// The mark is the revision up to which this member has verified the signatures of all records. A resync also
	// brings records from before revisionBefore, which the mark may already have passed.
	node.trust.lowerMarkForImported(imp.Records, revisionBefore, node.Catalog())
	node.metrics.received.Add(float64(len(msg.GetRecords())))
	a.noteHead(msg.GetPosition().GetRevision())
	return nil
}

// commitImport commits one import to the group's catalog. The error wraps errAttachAgain if the catalog needs
// a resync first. It wraps ErrRefused if the catalog refuses the import for another reason.
func (a *attachClient) commitImport(ctx context.Context, imp *catalogv1.Import) error {
	change := &catalogv1.Change{Kind: &catalogv1.Change_Import{Import: imp}}
	results, err := a.leader.propose(ctx, leaderActor, []*catalogv1.Change{change})
	if err != nil {
		return fmt.Errorf("importing records: %w", err)
	}

	switch err := results[0].Err; {
	case err == nil:
		return nil
	case errors.Is(err, catalog.ErrResync):
		return fmt.Errorf("%w: %w", errAttachAgain, err)
	default:
		return fmt.Errorf("%w: the parent's records are refused: %w", ErrRefused, err)
	}
}

// importOf converts a message of records into an import for the catalog.
func importOf(msg *treev1.Records, ancestors []*catalogv1.Ancestor, demand *catalogv1.Scope) *catalogv1.Import {
	return &catalogv1.Import{
		Records:    msg.GetRecords(),
		Position:   msg.GetPosition(),
		Ancestors:  ancestors,
		Demand:     demand,
		Resync:     msg.GetResync(),
		End:        msg.GetEnd(),
		Pruned:     msg.GetPruned(),
		Since:      msg.Since,
		Difference: msg.GetDifference(),
		FrozenTags: msg.GetFrozenTags(),
	}
}

// checkManifests returns an error if a manifest is too large or does not match its digest. It accepts only
// SHA-256 digests, since a parent sends no other manifests along with records.
func checkManifests(list []*transferv1.Manifest) error {
	for _, m := range list {
		sum := sha256.Sum256(m.GetContent())
		if len(m.GetContent()) > maxManifestBytes || m.GetDigest() != "sha256:"+hex.EncodeToString(sum[:]) {
			return message.Errorf("a manifest does not match its digest %.80q", m.GetDigest())
		}
	}
	return nil
}

// keepTombstones adds the group's own tombstones, the records of deleted refs, to a resync that is about to
// end. lastImport is the last import of the resync, which is not committed yet.
//
// The end of a resync drops every record that the resync did not contain, and the parent may already have
// pruned these tombstones. But a member of this group that is away must still apply them, so only the group
// itself may prune them.
func (a *attachClient) keepTombstones(ctx context.Context, lastImport *catalogv1.Import) error {
	part := &catalogv1.Import{
		Position:  lastImport.Position,
		Ancestors: lastImport.Ancestors,
		Resync:    lastImport.Resync,
		Demand:    lastImport.Demand,
	}

	// The tombstones are committed in parts, each as large as a message of records may be. tryCount counts a
	// record towards the size of the current part, and returns false if the part is full.
	tryCount := a.leader.node.newMessageSizeCheck(fullSizeDivisor)
	for rec := range a.leader.node.Catalog().UnnamedTombstones(lastImport) {
		if !tryCount(rec) {
			if err := a.commitImport(ctx, part); err != nil {
				return err
			}
			part.Records = nil
			tryCount = a.leader.node.newMessageSizeCheck(fullSizeDivisor)
			tryCount(rec) // the first record of a part always fits
		}
		part.Records = append(part.Records, rec)
	}

	if len(part.Records) == 0 {
		return nil
	}
	return a.commitImport(ctx, part)
}
