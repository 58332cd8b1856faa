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
func (a *attachClient) receive(
	live *liveStream, stream attachClientStream, welcome *treev1.Welcome, routes *parentRoutes,
	hello *treev1.Hello, startUpdates func(),
) error {
	if err := a.restoreFreezes(live.ctx, welcome.GetFreezes()); err != nil {
		return err
	}

	// The ancestors are the earlier epochs that the parent's catalog continues.
	ancestors := welcome.GetAncestors()
	demand := hello.GetDemand()
	var heartbeats heartbeatState
	for {
		resp, err := stream.Recv()
		if err != nil {
			return err
		}
		live.touch()

		switch kind := resp.GetKind().(type) {
		case *treev1.AttachResponse_Records:
			if welcome.GetForeignEpoch() {
				return message.Errorf("records of a foreign epoch")
			}
			// If the parent has only a part of the demand so far, the message names the part that its records
			// cover. That part applies to the following imports, too.
			if d := kind.Records.GetDemand(); d != nil {
				if err := catalog.ValidateScope(d); err != nil {
					return message.Errorf("the demand of the records: %v", err)
				}
				demand = d
			}

			// No message is read during the import, so that time must not count as silence of the parent.
			live.busy.Store(true)
			imp := importOf(kind.Records, ancestors, demand)
			if kind.Records.GetPartial() {
				imp.Partial = catalog.GrantedPartial(hello.GetPartial(), imp)
			}
			err := a.importRecords(live.ctx, kind.Records, imp)
			live.busy.Store(false)
			if err != nil {
				return err
			}

			ancestors = nil // only the first import needs them
			live.touch()
			a.ackDue.Notify()
		case *treev1.AttachResponse_Heartbeat:
			if err := a.applyHeartbeat(live.ctx, welcome, kind.Heartbeat, &heartbeats); err != nil {
				return err
			}
			// A partial catalog has only the records of the tags that the group keeps now. A frozen group must
			// not change to one, because it would lack the tags that it had at the start of the freeze.
			if hello.GetPartial() != nil && a.leader.node.isFrozenWithFullCatalog(a.leader.node.Catalog()) {
				return fmt.Errorf("%w: the group is frozen, and needs the records of older tags", errAttachAgain)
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
	if welcome.GetForeignEpoch() && grouppath.Parent(parent) == "" {
		// Keep the stored freezes. The parent is not the headquarters that this group follows, so it may not know
		// about a freeze that the followed headquarters has set.
		return nil
	}

	isOwn := func(f *catalogv1.Freeze) bool { return f.GetGroup() == node.cfg.Group }
	stored := slices.DeleteFunc(node.Catalog().Freezes(now), isOwn)

	var above []*catalogv1.Freeze
	for _, f := range heartbeat.GetFreezes() {
		if !grouppath.Within(parent, f.GetGroup()) {
			return message.Errorf("group %.80q reports a freeze of %.80q, which is not above it", parent,
				f.GetGroup())
		}
		if f.GetUntil().AsTime().After(now) {
			above = append(above, f)
		}
	}

	// Keep the stored freezes that the parent is unable to report.
	parentHasCatalog := heartbeat.GetPosition().GetEpoch() != ""
	for _, f := range stored {
		isReported := slices.ContainsFunc(above, func(o *catalogv1.Freeze) bool { return o.GetGroup() == f.GetGroup() })
		switch {
		case grouppath.Below(f.GetGroup(), parent):
			// The frozen group is between a fallback parent and this group.
			above = append(above, f)
		case !parentHasCatalog && !isReported:
			// The parent may have lost the freeze with its data.
			above = append(above, f)
		}
	}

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

	reached := node.Catalog().Reached().GetRevision()
	if err := a.commitImport(ctx, imp); err != nil {
		return err
	}

	node.trust.lowerMarkForImported(imp.Records, reached, node.Catalog())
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

	// The tombstones are committed in parts, each as large as a message of records may be.
	fits := a.leader.node.newMessageSizeCheck(fullSizeDivisor)
	for rec := range a.leader.node.Catalog().UnnamedTombstones(lastImport) {
		if !fits(rec) {
			if err := a.commitImport(ctx, part); err != nil {
				return err
			}
			part.Records = nil
			fits = a.leader.node.newMessageSizeCheck(fullSizeDivisor)
			fits(rec) // counts the record in the next part, where the first record always fits
		}
		part.Records = append(part.Records, rec)
	}

	if len(part.Records) == 0 {
		return nil
	}
	return a.commitImport(ctx, part)
}
