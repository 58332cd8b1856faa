package tree

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/transport/known"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree/internal/message"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// A tombstone is the record of a deleted ref. The catalog prunes (drops) a tombstone when all sites have applied
// it, or "early", when it has waited too long for a site that is away. Such a site later finds that it has a tag
// without a record. It can't tell by itself whether the tag was deleted, so it asks headquarters. The question
// travels up from parent to parent. PrunedEarly is the revision of the last early prune.

// Tombstones asks headquarters for the tombstones that this site has missed, because they were pruned early
// while the site was away. delivered has the refs to ask about: the site has delivered them, but they have no
// record any more. Each comes with the revision that the site delivered.
//
// The returned records are verified. The result has no record for a ref that may still exist.
func (n *Node) Tombstones(ctx context.Context, delivered map[catalog.Ref]uint64) ([]*catalogv1.Record, error) {
	var refs []string
	for ref := range delivered {
		refs = append(refs, ref.String())
	}
	slices.Sort(refs)

	var tombstones []*catalogv1.Record
	for batch := range slices.Chunk(refs, maxRefsPerRequest) {
		resp, err := n.askForTombstones(ctx, n.Catalog().Position().GetEpoch(), batch)
		if err != nil {
			return nil, err
		}

		for _, rec := range resp.GetTombstones() {
			deliveredRevision, wasAsked := delivered[catalog.RefOf(rec)]
			if !wasAsked || !isMissedDeletion(rec, deliveredRevision, resp.GetPrunedEarly()) {
				continue
			}
			if err := n.CheckRecord(rec); err != nil {
				return nil, fmt.Errorf("the deletion of %s: %w", catalog.RefOf(rec), err)
			}
			tombstones = append(tombstones, rec)
		}
	}
	return tombstones, nil
}

// isMissedDeletion reports whether rec is a deletion that a site has missed because of an early prune. delivered
// is the revision at which the site delivered the ref.
func isMissedDeletion(rec *catalogv1.Record, delivered, lastEarlyPrune uint64) bool {
	// An optional tombstone belongs to a ref that has only expired, so the site keeps its tag.
	if !catalog.Tombstone(rec) || catalog.Optional(rec) {
		return false
	}
	// After a later delivery, the record is missing for another reason: the group was forgotten, or did not
	// subscribe to the repository. The site then keeps its tag, which may be the last copy of an expired image.
	return delivered < rec.GetRevision() && delivered < lastEarlyPrune
}

// askForTombstones asks the parents about refs, and returns the first answer. Any group on the way may have
// pruned early, so it raises the answer's PrunedEarly to the revision of this group's own last early prune.
func (n *Node) askForTombstones(
	ctx context.Context, epoch string, refs []string,
) (*treev1.GetTombstonesResponse, error) {
	req := &treev1.GetTombstonesRequest{Group: n.cfg.Group, Site: n.cfg.Site, Epoch: epoch, Refs: refs}
	ask := func(ctx context.Context, addr string) (*treev1.GetTombstonesResponse, error) {
		ctx, cancel := context.WithTimeout(ctx, n.cfg.Timeouts.Silence)
		defer cancel()
		conn, err := n.cfg.Dial(ctx, addr)
		if err != nil {
			return nil, err
		}
		return treev1.NewTreeServiceClient(conn).GetTombstones(ctx, req)
	}

	resp, err := known.Ask(ctx, n.Above().InOrder(), ask)
	if err != nil {
		return nil, errors.Join(errors.New("no parent says which tags were deleted"), err)
	}

	resp.PrunedEarly = max(resp.PrunedEarly, n.Catalog().PrunedEarly())
	return resp, nil
}

// GetTombstones implements the tree service. It is the parent's side of Node.Tombstones.
func (s *service) GetTombstones(
	ctx context.Context, req *treev1.GetTombstonesRequest,
) (*treev1.GetTombstonesResponse, error) {
	resp, err := s.node.answerTombstones(ctx, req)
	if err != nil {
		return nil, toStatus(err)
	}
	return resp, nil
}

// memberRequest is a request that any member of a group below may send.
type memberRequest interface {
	GetGroup() string
	GetSite() string
	GetEpoch() string
}

// demandOfCaller authorizes the sender of a request, and returns the repositories about which the sender may
// ask. That is the part of its group's subscriptions (the demand) that headquarters grants. It refuses a sender
// that is not in a known group below this one, or that has another epoch.
func (n *Node) demandOfCaller(
	ctx context.Context, snap *catalog.Snapshot, req memberRequest,
) (*catalogv1.Scope, error) {
	if err := n.cfg.AuthorizePeer(ctx, req.GetGroup(), req.GetSite()); err != nil {
		return nil, refused("%v", err)
	}

	group, isKnown := snap.Group(req.GetGroup())
	switch {
	case !isKnown || !grouppath.Below(req.GetGroup(), n.cfg.Group):
		return nil, refused("group %.80q is not known below %s", req.GetGroup(), n.cfg.Group)
	case req.GetEpoch() != snap.Position().GetEpoch():
		return nil, refused("%s does not have epoch %.40q", n.cfg.Site, req.GetEpoch())
	}
	return snap.Cut(req.GetGroup(), group.GetDemand()), nil
}

// answerTombstones returns the tombstones of the requested refs that the caller may ask about. Only
// headquarters can tell that a ref was deleted, so any other group forwards the question to its own parents.
func (n *Node) answerTombstones(
	ctx context.Context, req *treev1.GetTombstonesRequest,
) (*treev1.GetTombstonesResponse, error) {
	if len(req.GetRefs()) > maxRefsPerRequest || !message.ValidText(req.GetGroup(), req.GetSite(), req.GetEpoch()) {
		return nil, message.Errorf("a request for %d tombstones", len(req.GetRefs()))
	}

	snap := n.Catalog()
	demand, err := n.demandOfCaller(ctx, snap, req)
	if err != nil {
		return nil, err
	}

	var refs []catalog.Ref
	var refNames []string
	for _, text := range req.GetRefs() {
		ref, err := catalog.ParseRef(text)
		if err != nil {
			return nil, message.Errorf("%v", err)
		}
		if catalog.MatchScope(demand, ref.Repository) {
			refs = append(refs, ref)
			refNames = append(refNames, text)
		}
	}

	if !n.cfg.isHeadquarters() {
		return n.askForTombstones(ctx, req.GetEpoch(), refNames)
	}

	return n.tombstonesAtHeadquarters(snap, req.GetEpoch(), refs)
}

// tombstonesAtHeadquarters returns a tombstone for each of the refs that was deleted. It signs them for epoch, if
// headquarters signs its records.
func (n *Node) tombstonesAtHeadquarters(
	snap *catalog.Snapshot, epoch string, refs []catalog.Ref,
) (*treev1.GetTombstonesResponse, error) {
	signer := n.trust.signingKey(snap)
	announcedKeys, _ := n.trust.keysAndNewest()
	mustSign := announcedKeys != nil
	if mustSign && signer == nil {
		return nil, refused("%s has no signing key", n.cfg.Site)
	}

	resp := &treev1.GetTombstonesResponse{PrunedEarly: snap.PrunedEarly()}
	for _, ref := range refs {
		rec := recordOrPrunedTombstone(snap, ref)
		if rec == nil || !catalog.Tombstone(rec) {
			continue
		}
		if signer != nil {
			rec = catalog.WithSignature(rec, signer.SignRecord(rec, epoch))
		}
		resp.Tombstones = append(resp.Tombstones, rec)
	}
	return resp, nil
}

// recordOrPrunedTombstone returns the record of a ref at headquarters, or a new tombstone in place of one that
// was pruned. It returns nil if the record is missing, and may have been lost.
func recordOrPrunedTombstone(snap *catalog.Snapshot, ref catalog.Ref) *catalogv1.Record {
	if rec, ok := snap.Get(ref); ok {
		return rec
	}
	if !snap.NeverLostRecords() {
		return nil
	}
	// No record was ever lost here, so the tombstone was pruned. The new one has the revision of the last prune.
	return &catalogv1.Record{Repository: ref.Repository, Tag: ref.Tag, Deleted: true, Revision: snap.Pruned()}
}
