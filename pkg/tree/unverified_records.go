package tree

import (
	"context"
	"fmt"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/feature"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree/internal/message"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// A group may have records whose signature it can't verify. They may have arrived before headquarters began to
// sign, or through an older agent. Their signing key may have been replaced, or a group above may have changed
// them. The parent does not send such records again by itself, because the group already has their revisions. So
// the group's leader requests them with GetRecords, until it can verify all of them.

// maxRefsPerRequest limits the refs in one call of GetRecords.
const maxRefsPerRequest = 500

// replaceUnverifiedRecords runs until live, the stream to the parent, ends. It replaces the records that this
// member can't verify. Records that the parent can't replace are requested again after growing pauses.
//
// It checks the catalog after each change, beginning at the "mark": the stored revision up to which all
// records are known to be verified. It raises the mark as long as no unverified record remains.
func (a *attachClient) replaceUnverifiedRecords(live *liveStream, conn grpc.ClientConnInterface) {
	n := a.leader.node
	changed, stop := n.fsm.changed.Watch()
	defer stop()
	// recheck fires when the signing keys have changed, or the mark was lowered.
	recheck, stopRecheck := n.trust.recheck.Watch()
	defer stopRecheck()
	pauses := n.backoff(n.cfg.Timeouts.Newest / 2)

	// checked is the revision up to which the records have been checked.
	checked := uint64(0)
	// hasUnreplaced is set if some record up to checked could not be replaced. While it is set, the mark does
	// not rise, and each round checks only the records after checked. When it is cleared, the next round
	// starts at the mark again.
	hasUnreplaced := false
	// retry fires when those records are due to be requested again.
	var retry <-chan time.Time

	for {
		keys, _ := n.trust.keysAndNewest()
		if keys != nil && n.Catalog().Level() >= feature.ReplaceRecords {
			snap := n.Catalog()
			mark := n.trust.currentMark(snap)
			if !hasUnreplaced {
				checked = mark.Revision
			}

			unverified, checkedUpTo := n.trust.findUnverified(snap, checked)
			replaced, err := a.refetchRecords(live.ctx, conn, unverified)
			if err != nil {
				n.log.Debug("the parent does not send records again", "error", err)
			}
			if replaced > 0 {
				n.log.Info("replaced records that could not be verified", "count", replaced)
				pauses.reset()
			}
			checked = checkedUpTo
			if replaced < len(unverified) {
				hasUnreplaced = true
			}

			if !hasUnreplaced {
				raised := n.trust.mark.raise(mark, min(checkedUpTo, snap.Reached().GetRevision()))
				if !raised {
					continue // the mark has changed during the check, so start at its new value
				}
			}
			if len(unverified) == maxRefsPerRequest && err == nil {
				continue // there may be more records than fit into one request
			}
		}

		// A running timer is not restarted, so that it fires even if the catalog keeps changing.
		if hasUnreplaced && retry == nil {
			retry = time.After(pauses.nextPause())
		}
		select {
		case <-live.ctx.Done():
			return
		case <-changed:
		case <-recheck:
			hasUnreplaced = false
			retry = nil
			pauses.reset()
		case <-retry:
			hasUnreplaced = false
			retry = nil
		}
		if !pause(live.ctx, n.cfg.Timeouts.Settle) {
			return
		}
	}
}

// findUnverified returns the records with a revision above after that this member can't verify, in revision
// order. It stops after maxRefsPerRequest records. checkedUpTo is the revision up to which it has checked.
func (s *trustState) findUnverified(
	snap *catalog.Snapshot, after uint64,
) (records []*catalogv1.Record, checkedUpTo uint64) {
	for rec := range snap.Since(after) {
		checkedUpTo = rec.GetRevision()
		if s.checkRecord(rec, snap) != nil {
			records = append(records, rec)
			if len(records) == maxRefsPerRequest {
				return records, checkedUpTo
			}
		}
	}
	return records, max(after, checkedUpTo)
}

// refetchRecords requests unverified records from the parent again, and replaces each one whose new copy can
// be verified. It returns the number of replaced records, also with an error.
func (a *attachClient) refetchRecords(ctx context.Context, conn grpc.ClientConnInterface,
	unverified []*catalogv1.Record) (replaced int, err error) {
	n := a.leader.node
	for len(unverified) > 0 {
		req := &treev1.GetRecordsRequest{Group: n.cfg.Group, Site: n.cfg.Site}
		storedByRef := map[catalog.Ref]*catalogv1.Record{}
		for _, rec := range unverified {
			ref := catalog.RefOf(rec)
			storedByRef[ref] = rec
			req.Refs = append(req.Refs, ref.String())
		}

		callCtx, cancel := context.WithTimeout(ctx, n.cfg.Timeouts.Silence)
		resp, err := treev1.NewTreeServiceClient(conn).GetRecords(callCtx, req)
		cancel()
		if err != nil {
			return replaced, err
		}
		if resp.GetAnswered() == 0 || int(resp.GetAnswered()) > len(unverified) {
			return replaced, message.Errorf("%d of %d records answered", resp.GetAnswered(), len(unverified))
		}

		change := n.verifiedReplacements(resp.GetRecords(), storedByRef)

		if len(change.Records) > 0 {
			results, err := a.leader.propose(ctx, leaderActor, []*catalogv1.Change{
				{Kind: &catalogv1.Change_ReplaceRecords{ReplaceRecords: change}}})
			if err == nil {
				err = results[0].Err
			}
			if err != nil {
				return replaced, fmt.Errorf("replacing records: %w", err)
			}
			replaced += len(change.Records)
		}

		// The parent answers only as many refs as fit into one message.
		unverified = unverified[resp.GetAnswered():]
	}
	return replaced, nil
}

// verifiedReplacements returns the change that replaces stored records with those received copies that can be
// verified. storedByRef has the records that were requested.
func (n *Node) verifiedReplacements(
	received []*catalogv1.Record, storedByRef map[catalog.Ref]*catalogv1.Record,
) *catalogv1.ReplaceRecords {
	change := &catalogv1.ReplaceRecords{}
	snap := n.Catalog()
	for _, rec := range received {
		if !belongsToHistory(snap, rec) {
			continue
		}
		old := storedByRef[catalog.RefOf(rec)]
		if old == nil || proto.Equal(old, rec) {
			continue // it was not requested, or is unchanged
		}
		if rec.GetRevision() > snap.Reached().GetRevision() {
			continue // it will arrive on the stream
		}
		if n.trust.checkRecord(rec, snap) != nil {
			continue
		}

		// With Expect, the catalog can tell if the stored record has changed in the meantime.
		change.Records = append(change.Records, &catalogv1.ReplaceRecord{Record: rec, Expect: old.GetRevision()})
	}
	return change
}

// belongsToHistory reports whether the revision of rec may be compared with that of the stored record for the
// same ref. Two things must hold:
//
//   - rec was signed in the epoch of snap, or in an ancestor of that epoch. After a restore of headquarters, a
//     parent may already have records of the next epoch, whose revisions would make older images look new here.
//   - The epoch of the stored record is known. It is unknown while the catalog is being replaced with another epoch.
func belongsToHistory(snap *catalog.Snapshot, rec *catalogv1.Record) bool {
	epoch := rec.GetSignature().GetEpoch()
	inHistory := epoch == snap.Position().GetEpoch() || ancestorOf(snap.Ancestors(), epoch) != nil
	stored, _ := snap.Get(catalog.RefOf(rec))
	return inHistory && snap.EpochOf(stored) != ""
}

// GetRecords implements the tree service. It returns the current records of some refs to a child that has a
// stream to this leader, in the same form as that stream would. A member that is not the leader relays the
// call.
func (s *service) GetRecords(ctx context.Context, req *treev1.GetRecordsRequest) (*treev1.GetRecordsResponse, error) {
	n := s.node
	if len(req.GetRefs()) > maxRefsPerRequest || !message.ValidText(req.GetGroup(), req.GetSite()) {
		return nil, toStatus(message.Errorf("a request for %d records", len(req.GetRefs())))
	}

	l := n.leadership.Load()
	if l == nil {
		ctx, leader, err := n.relayToLeader(ctx, n.cfg.Dial, req.GetGroup(), req.GetSite())
		if err != nil {
			return nil, toStatus(err)
		}
		return leader.GetRecords(ctx, req)
	}
	if err := n.authorizeChild(ctx, req.GetGroup(), req.GetSite()); err != nil {
		return nil, toStatus(err)
	}

	// Refuse a child that has no stream to this leader. The answer depends on the child's demand, which only
	// the stream provides: the repositories to which the child and the groups below it subscribe.
	l.mu.Lock()
	child := l.children[req.GetGroup()]
	l.mu.Unlock()
	if child == nil || child.site != req.GetSite() {
		return nil, toStatus(ErrNotRoot) // the child's stream may go to an earlier leader
	}

	// The child gets only records in the part of its demand that the access file grants to it.
	snap := n.Catalog()
	view := snap.View(snap.Cut(req.GetGroup(), child.demand))
	resp := &treev1.GetRecordsResponse{}
	const fullSizeDivisor = 1
	fits := n.newMessageSizeCheck(fullSizeDivisor)
	for _, text := range req.GetRefs() {
		ref, err := catalog.ParseRef(text)
		if err != nil {
			return nil, toStatus(message.Errorf("%v", err))
		}
		if rec, ok := snap.Get(ref); ok && view.Match(rec) {
			if !fits(rec) {
				break
			}
			resp.Records = append(resp.Records, catalog.Within(rec, req.GetGroup()))
		}
		resp.Answered++
	}

	resp.Records = n.trust.signRecords(resp.Records, req.GetGroup(), snap)
	return resp, nil
}
