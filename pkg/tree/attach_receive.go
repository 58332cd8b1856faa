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

// receive processes the parent's messages. Each is committed before the next is read, so flow control bounds
// what is in flight. It calls report when it knows the settings from headquarters.
func (a *attachClient) receive(h *liveStream, stream attachClientStream, w *treev1.Welcome, routes *parentRoutes,
	hello *treev1.Hello, report func()) error {
	if err := a.restoreFreezes(h.ctx, w.GetFreezes()); err != nil {
		return err
	}
	ancestors := w.GetAncestors()
	demand := hello.GetDemand()
	var access *catalogv1.Access // as the parent reported it last
	var keys *treev1.Trust       // the same
	var rest restingReceiver
	for {
		resp, err := stream.Recv()
		if err != nil {
			return err
		}
		h.touch()
		switch k := resp.GetKind().(type) {
		case *treev1.AttachResponse_Records:
			if w.GetForeignEpoch() {
				return message.Errorf("records of a foreign epoch")
			}
			if d := k.Records.GetDemand(); d != nil {
				if err := catalog.ValidateScope(d); err != nil {
					return message.Errorf("the demand of the records: %v", err)
				}
				demand = d
			}
			h.busy.Store(true)
			im := importOf(k.Records, ancestors, demand)
			if k.Records.GetPartial() {
				im.Partial = catalog.GrantedPartial(hello.GetPartial(), im)
			}
			err := a.importRecords(h.ctx, k.Records, im)
			h.busy.Store(false)
			if err != nil {
				return err
			}
			ancestors = nil
			h.touch()
			a.acked.Notify()
		case *treev1.AttachResponse_Heartbeat:
			rest.restore(k.Heartbeat)
			a.noteHeartbeat(k.Heartbeat)
			a.noteCloned(k.Heartbeat.GetCloned())
			a.noteHead(k.Heartbeat.GetHead())
			keys = cmp.Or(k.Heartbeat.GetTrust(), keys)
			if err := a.noteTrust(h.ctx, w, keys); err != nil {
				return err
			}
			a.checkParentBehind(w, k.Heartbeat.GetPosition())
			if err := a.noteCutOff(w.GetGroup(), k.Heartbeat.GetCutOff()); err != nil {
				return err
			}
			if err := a.noteUnpublished(k.Heartbeat.GetUnpublished()); err != nil {
				return err
			}
			if err := a.noteFreezes(h.ctx, w, k.Heartbeat); err != nil {
				return err
			}
			if received := k.Heartbeat.GetAccess(); received != nil {
				access = received
			}
			if err := a.noteAccess(h.ctx, w, access); err != nil {
				return err
			}
			if hello.GetPartial() != nil && a.l.n.fillsFrozen(a.l.n.Catalog()) {
				return fmt.Errorf("%w: the group is frozen, and needs the records of older tags", errAgain)
			}
			report()
		case *treev1.AttachResponse_Parents:
			if err := checkParents(k.Parents); err != nil {
				return err
			}
			routes.setMembers(k.Parents)
		case *treev1.AttachResponse_Redirect:
			return errAgain
		default:
			return message.Errorf("%T after the welcome", k)
		}
	}
}

// noteTrust takes over the keys that the parent has sent last. Those of a foreign epoch can only prove a successor.
func (a *attachClient) noteTrust(ctx context.Context, w *treev1.Welcome, keys *treev1.Trust) error {
	if w.GetForeignEpoch() {
		return a.followSuccessor(ctx, w, keys)
	}
	a.l.n.trust.note(keys)
	return nil
}

// noteFreezes stores the freezes above this group if they changed. A parent knows its own freeze and those
// above it. Freezes of groups between the parent and this one, as when this one is attached to a fallback
// parent, stay. A parent without a catalog may have lost its data, so it ends no freeze.
func (a *attachClient) noteFreezes(ctx context.Context, w *treev1.Welcome, h *treev1.Heartbeat) error {
	n := a.l.n
	now := a.l.n.cfg.Env.Now()
	parent := w.GetGroup()
	if w.GetForeignEpoch() && grouppath.Parent(parent) == "" {
		return nil // this headquarters may not know the freeze of the one that the group follows
	}
	known := slices.DeleteFunc(n.Catalog().Freezes(now),
		func(f *catalogv1.Freeze) bool { return f.GetGroup() == n.cfg.Group })
	var above []*catalogv1.Freeze
	for _, f := range h.GetFreezes() {
		switch {
		case !grouppath.Within(parent, f.GetGroup()):
			return message.Errorf("group %.80q reports a freeze of %.80q, which is not above it", parent,
				f.GetGroup())
		case f.GetUntil().AsTime().After(now):
			above = append(above, f)
		}
	}
	for _, f := range known {
		reported := slices.ContainsFunc(above, func(o *catalogv1.Freeze) bool { return o.GetGroup() == f.GetGroup() })
		mayBeLost := !reported && h.GetPosition().GetEpoch() == ""
		if mayBeLost || grouppath.Below(f.GetGroup(), parent) {
			above = append(above, f)
		}
	}
	slices.SortFunc(above, func(x, y *catalogv1.Freeze) int {
		return strings.Compare(x.GetGroup(), y.GetGroup())
	})
	if sameFreezes(above, known) {
		return nil
	}
	results, err := a.l.propose(ctx, actor, []*catalogv1.Change{
		{Kind: &catalogv1.Change_SetFreezesAbove{SetFreezesAbove: &catalogv1.SetFreezesAbove{Freezes: above}}}})
	if err != nil {
		return fmt.Errorf("storing freezes: %w", err)
	}
	if err := results[0].Err; err != nil && !errors.Is(err, catalog.ErrUnchanged) {
		return fmt.Errorf("%w: the freezes that the parent reported: %w", ErrRefused, err)
	}
	return nil
}

// importRecords commits one message of records. Manifests are stored first, so that they are available when a
// record appears.
func (a *attachClient) importRecords(ctx context.Context, r *treev1.Records, im *catalogv1.Import) error {
	n := a.l.n
	if len(r.GetRecords()) > maxRecvRecords || len(r.GetManifests()) > maxManifests {
		return message.Errorf("%d records and %d manifests in one message", len(r.GetRecords()),
			len(r.GetManifests()))
	}
	if err := checkManifests(r.GetManifests()); err != nil {
		return err
	}
	if len(r.GetManifests()) > 0 && n.cfg.Manifests != nil {
		if err := n.cfg.Manifests.Put(r.GetManifests()); err != nil {
			n.log.Warn("storing manifests that came with records", "error", err) // they are fetched when needed
		}
	}
	if im.End {
		if err := a.keepTombstones(ctx, im); err != nil {
			return err
		}
	}
	reached := n.Catalog().Reached().GetRevision()
	if err := a.commit(ctx, im); err != nil {
		return err
	}
	n.trust.imported(im.Records, reached, n.Catalog())
	n.metrics.received.Add(float64(len(r.GetRecords())))
	a.noteHead(r.GetPosition().GetRevision())
	return nil
}

// commit commits one import.
func (a *attachClient) commit(ctx context.Context, im *catalogv1.Import) error {
	results, err := a.l.propose(ctx, actor, []*catalogv1.Change{{Kind: &catalogv1.Change_Import{Import: im}}})
	if err != nil {
		return fmt.Errorf("importing records: %w", err)
	}
	switch err := results[0].Err; {
	case err == nil:
		return nil
	case errors.Is(err, catalog.ErrResync):
		return fmt.Errorf("%w: %w", errAgain, err)
	default:
		return fmt.Errorf("%w: the parent's records are refused: %w", ErrRefused, err)
	}
}

func importOf(r *treev1.Records, ancestors []*catalogv1.Ancestor, demand *catalogv1.Scope) *catalogv1.Import {
	return &catalogv1.Import{
		Records:    r.GetRecords(),
		Position:   r.GetPosition(),
		Ancestors:  ancestors,
		Demand:     demand,
		Resync:     r.GetResync(),
		End:        r.GetEnd(),
		Pruned:     r.GetPruned(),
		Since:      r.Since,
		Difference: r.GetDifference(),
		FrozenTags: r.GetFrozenTags(),
	}
}

func checkManifests(list []*transferv1.Manifest) error {
	for _, m := range list {
		sum := sha256.Sum256(m.GetContent())
		if len(m.GetContent()) > maxManifest || m.GetDigest() != "sha256:"+hex.EncodeToString(sum[:]) {
			return message.Errorf("a manifest does not match its digest %.80q", m.GetDigest())
		}
	}
	return nil
}

// keepTombstones adds the group's own tombstones to a resync that is about to end. The end drops every record
// that the resync did not name, and the parent may already have dropped these tombstones. But a member that
// is away must still apply them, so only the group itself may prune them.
func (a *attachClient) keepTombstones(ctx context.Context, end *catalogv1.Import) error {
	part := &catalogv1.Import{
		Position:  end.Position,
		Ancestors: end.Ancestors,
		Resync:    end.Resync,
		Demand:    end.Demand,
	}
	more := a.l.n.messageBudget(1)
	for rec := range a.l.n.Catalog().UnnamedTombstones(end) {
		if !more(rec) {
			if err := a.commit(ctx, part); err != nil {
				return err
			}
			part.Records, more = nil, a.l.n.messageBudget(1)
			more(rec)
		}
		part.Records = append(part.Records, rec)
	}
	if len(part.Records) == 0 {
		return nil
	}
	return a.commit(ctx, part)
}
