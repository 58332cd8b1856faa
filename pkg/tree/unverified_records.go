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

// replaceUnverifiedRecords runs until live, the stream to the parent, ends. After each change of the catalog, it
// replaces the records that this member can't verify. Records that the parent can't replace are requested again
// after growing pauses.
func (a *attachClient) replaceUnverifiedRecords(live *liveStream, conn grpc.ClientConnInterface) {
	n := a.leader.node
	changed, stop := n.fsm.changed.Watch()
	defer stop()
	// recheck fires when records that were already checked must be verified again, as after a change of keys.
	recheck, stopRecheck := n.trust.recheck.Watch()
	defer stopRecheck()

	r := &recordReplacer{client: a, conn: conn, pauses: n.backoff(n.cfg.Timeouts.Newest / 2)}
	// retry fires when the records that could not be replaced are due to be requested again.
	var retry <-chan time.Time

	for {
		if hasMore := r.checkOnce(live.ctx); hasMore {
			continue
		}

		// A running timer is not restarted, so that it fires even if the catalog keeps changing.
		if r.hasUnreplaced && retry == nil {
			retry = time.After(r.pauses.nextPause())
		}
		select {
		case <-live.ctx.Done():
			return
		case <-changed:
		case <-recheck:
			r.hasUnreplaced = false
			retry = nil
			r.pauses.reset()
		case <-retry:
			r.hasUnreplaced = false
			retry = nil
		}
		if !pause(live.ctx, n.cfg.Timeouts.Settle) {
			return
		}
	}
}

// recordReplacer has the progress of replaceUnverifiedRecords. A check normally begins at the "mark": the stored
// revision up to which all records are known to be verified.
type recordReplacer struct {
	client *attachClient
	conn   grpc.ClientConnInterface
	// pauses are the pauses before records that could not be replaced are requested again.
	pauses backoff

	// checked is the revision up to which the records have been checked.
	checked uint64
	// hasUnreplaced is set if some record up to checked could not be replaced. The mark then does not rise, and
	// the checks continue after checked. Clearing it makes the next check begin at the mark again.
	hasUnreplaced bool
}

// checkOnce looks for unverified records, and requests them from the parent. If all are replaced, it raises the
// mark. It reports whether another check should follow at once.
func (r *recordReplacer) checkOnce(ctx context.Context) (hasMore bool) {
	n := r.client.leader.node
	keys, _ := n.trust.keysAndNewest()
	if keys == nil || n.Catalog().Level() < feature.ReplaceRecords {
		return false // nothing can be verified, or some member is too old to replace records
	}

	snap := n.Catalog()
	mark := n.trust.currentMark(snap)
	if !r.hasUnreplaced {
		r.checked = mark.Revision
	}
	unverified, checkedUpTo := n.trust.findUnverified(snap, r.checked)
	r.checked = checkedUpTo
	parentAnswered := r.replace(ctx, unverified)

	if !r.hasUnreplaced {
		raised := n.trust.mark.raise(mark, min(checkedUpTo, snap.Reached().GetRevision()))
		if !raised {
			return true // the mark has changed during the check, so start at its new value
		}
	}
	// After a full request, there may be more unverified records.
	return parentAnswered && len(unverified) == maxRefsPerRequest
}

// replace requests records from the parent again, and notes if some remain unreplaced. It returns false after an
// error.
func (r *recordReplacer) replace(ctx context.Context, unverified []*catalogv1.Record) (ok bool) {
	log := r.client.leader.node.log
	replaced, err := r.client.refetchRecords(ctx, r.conn, unverified)
	if err != nil {
		log.Debug("the parent does not send records again", "error", err)
	}
	if replaced > 0 {
		log.Info("replaced records that could not be verified", "count", replaced)
		r.pauses.reset()
	}
	if replaced < len(unverified) {
		r.hasUnreplaced = true
	}
	return err == nil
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
			if err := a.leader.commitReplacements(ctx, change); err != nil {
				return replaced, fmt.Errorf("replacing records: %w", err)
			}
			replaced += len(change.Records)
		}

		// The parent answers only as many refs as fit into one message.
		unverified = unverified[resp.GetAnswered():]
	}
	return replaced, nil
}

// commitReplacements commits change. It also returns an error if the catalog refuses it.
func (l *leadership) commitReplacements(ctx context.Context, change *catalogv1.ReplaceRecords) error {
	results, err := l.propose(ctx, leaderActor, []*catalogv1.Change{
		{Kind: &catalogv1.Change_ReplaceRecords{ReplaceRecords: change}}})
	if err != nil {
		return err
	}
	return results[0].Err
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
	return n.answerGetRecords(req, child.demand)
}

// answerGetRecords returns the requested records, as many as fit into one message, or a gRPC status error. The
// child gets only records in the part of its demand that the access file grants to it.
func (n *Node) answerGetRecords(req *treev1.GetRecordsRequest, demand *catalogv1.Scope) (*treev1.GetRecordsResponse, error) {
	snap := n.Catalog()
	view := snap.View(snap.Cut(req.GetGroup(), demand))
	resp := &treev1.GetRecordsResponse{}

	// reserveRoom adds up the sizes of the records, and returns false when the message is full.
	const fullSizeDivisor = 1 // the response may use the whole size of a message
	reserveRoom := n.newMessageSizeCheck(fullSizeDivisor)
	for _, text := range req.GetRefs() {
		ref, err := catalog.ParseRef(text)
		if err != nil {
			return nil, toStatus(message.Errorf("%v", err))
		}
		if rec, ok := snap.Get(ref); ok && view.Match(rec) {
			if !reserveRoom(rec) {
				break
			}
			resp.Records = append(resp.Records, catalog.Within(rec, req.GetGroup()))
		}
		resp.Answered++
	}

	resp.Records = n.trust.signRecords(resp.Records, req.GetGroup(), snap)
	return resp, nil
}
