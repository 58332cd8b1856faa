package tree

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree/internal/health"
)

// These constants limit one message of records. They are small, because a slow link carries nothing else while
// it carries the message.
const (
	maxSendRecords     = 500
	maxSendRecordBytes = 256 << 10
	// maxSendManifestBytes limits the manifests that are sent with one message.
	maxSendManifestBytes = 1 << 20
	// maxRecordManifestBytes limits the manifests of one record. The child fetches the others when it needs
	// them.
	maxRecordManifestBytes = 512 << 10
	// maxSentDigests limits the digests of sent manifests that a stream remembers.
	maxSentDigests = 8192
)

// A message that is cut by a broken link is lost as a whole. So a series of messages begins with small
// messages, which grow while the link keeps up.
const (
	// initialSizeDivisor divides the limits in bytes for the first message of a series. A link of 64 kbit/s
	// carries such a message in ten seconds.
	initialSizeDivisor = 16
	// fullSizeDivisor leaves the limits as they are.
	fullSizeDivisor = 1
	// The size doubles after a send that took less than quickSend, and halves after a send that took more than
	// slowSend.
	quickSend = time.Second
	slowSend  = 4 * time.Second
)

// childSender sends a child group the welcome (the answer to its hello), the records that the child does not
// have yet, and heartbeats. It reads snapshots of the catalog and waits only for its own stream, so a slow
// child delays no other child.
//
// The child's position is the epoch and the revision that its catalog has reached. Its relation to this
// group's catalog decides what is sent:
//
//   - RelationFollows: the changes after that position.
//   - RelationResync: the changes are not enough, for example because the child subscribes to more. It gets a resync,
//     a series of messages that also has the older records.
//   - RelationAhead: no records until this group has caught up.
//   - RelationForeign: no records, because the child's epoch is foreign: it is not in this catalog's history.
type childSender struct {
	leader *leadership
	stream attachServerStream
	// group is the path of the child group.
	group string
	// source identifies the child's reports in the health table.
	source *health.Source

	// requested is the child's demand: the repositories that it and the groups below it subscribe to.
	requested *catalogv1.Scope
	// granted is the part of requested that headquarters grants to the child.
	granted *catalogv1.Scope
	// checkedAccess is the access table against which granted was last checked.
	checkedAccess *catalogv1.Access
	// partial describes the partial catalog that the child has requested: only the records of the tags that it
	// keeps. It is nil if the child needs all records.
	partial *catalogv1.Partial
	// offer is the part of the child's demand that this group can serve.
	offer offer
	// feed has the child's position, and chooses the records to send next.
	feed catalog.Feed
	// acceptedEpoch is the epoch that an operator of the child has accepted in place of the child's own.
	acceptedEpoch string

	// These fields have what the welcome has reported. If one of the facts changes, the stream ends.
	epoch        string // the epoch of this group's catalog
	isForeign    bool   // the child gets no records, because it has a foreign epoch or isRecovering is set
	isRecovering bool   // this group is a restored headquarters whose restore is not finished

	// These fields have the values that were sent last, so that changes can be detected.
	sentParents     *treev1.Parents
	sentFreezes     []*catalogv1.Freeze
	sentUnpublished *treev1.Unpublished
	sentAccess      *catalogv1.Access
	sentTrust       *treev1.Trust
	// sentManifests has the digests of the manifests that this stream has sent.
	sentManifests map[string]bool

	// fullAccess and narrowedAccess are the argument and the result of the last call of narrowAccess.
	fullAccess, narrowedAccess *catalogv1.Access

	// sizeDivisor divides the limits in bytes for the next message. See initialSizeDivisor.
	sizeDivisor int
	// canRest is set if the child allows the stream to rest. The field rest then makes the heartbeats fewer
	// and shorter while nothing happens.
	canRest bool
	rest    restingSender

	// welcomedFirstFollower is set by the welcome if the child may be the first group that follows a restored
	// headquarters. leadership.serveChild reads it in another goroutine.
	welcomedFirstFollower atomic.Bool
}

func newChildSender(
	l *leadership, stream attachServerStream, hello *treev1.Hello, source *health.Source,
) *childSender {
	requested := catalog.Union(hello.GetDemand())
	s := &childSender{
		leader:    l,
		stream:    stream,
		group:     hello.GetGroup(),
		requested: requested,
		granted:   catalog.Union(l.node.Catalog().Cut(hello.GetGroup(), requested)),
		feed: catalog.Feed{
			At:       hello.GetPosition(),
			Progress: resumableResync(hello),
			Child:    catalog.Child{Holding: hello.GetHolding(), Refs: hello.GetRefs()},
		},
		acceptedEpoch: hello.GetAccepted(),
		partial:       hello.GetPartial(),
		canRest:       hello.GetRests(),
		rest:          restingSender{timeouts: &l.node.cfg.Timeouts},
		source:        source,
	}

	s.offer = offer{demand: s.granted, announced: s.requested}
	// An unfinished resync keeps its own demand, so that a change of the subscriptions does not restart it.
	if p := s.feed.Progress; p != nil {
		s.offer.demand = catalog.Union(p.Demand)
	}
	return s
}

// run sends the welcome, and then records and heartbeats, until ctx ends or the stream must end. It returns
// the reason.
func (s *childSender) run(ctx context.Context) error {
	node := s.leader.node
	changed, stop := node.fsm.changed.Watch()
	defer stop()
	rosters, stopRosters := node.rosterChanged.Watch()
	defer stopRosters()
	tick := time.NewTicker(node.cfg.Timeouts.Stream)
	defer tick.Stop()

	if err := s.sendWelcome(); err != nil {
		return err
	}
	// The first heartbeat replaces what the child has learned from another stream.
	if err := s.sendHeartbeat(); err != nil {
		return err
	}

	// A new position without records is sent only at the start, and once for each tick: see sendChanges.
	sendPosition := true
	for {
		if err := s.sendAllPending(ctx, sendPosition); err != nil {
			return err
		}
		sendPosition = false

		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-changed:
			freezesChanged := !sameFreezes(node.Catalog().Freezes(node.cfg.Env.Now()), s.sentFreezes)
			if freezesChanged || s.accessChanged() {
				if err := s.sendHeartbeat(); err != nil {
					return err
				}
			}
		case <-rosters:
			if err := s.sendParents(); err != nil {
				return err
			}
		case <-tick.C:
			if err := s.onTick(); err != nil {
				return err
			}
			sendPosition = true
		}
	}
}

// onTick does the checks that are due once in each interval of the stream, and sends a heartbeat.
func (s *childSender) onTick() error {
	if err := s.checkGrants(); err != nil {
		return err
	}
	// Some changes of the members do not change the roster, so they are also checked here.
	if err := s.sendParents(); err != nil {
		return err
	}

	s.rest.noteTick()
	// Rivals are earlier streams of the same group that are still open. Frequent heartbeats show whether they come
	// from a cloned machine.
	if s.leader.hasRivals(s.group) {
		s.rest.wake()
	}
	return s.sendHeartbeat()
}

// childView returns the part of the catalog that this child gets.
func (s *childSender) childView(snap *catalog.Snapshot) catalog.View {
	return s.offer.view(snap).For(s.group).Partial(s.partial)
}

// sendAllPending sends one series of messages, with all records that the child does not have yet.
func (s *childSender) sendAllPending(ctx context.Context, sendPosition bool) error {
	s.sizeDivisor = initialSizeDivisor
	for {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		more, err := s.sendNext(sendPosition)
		if err != nil || !more {
			return err
		}
	}
}

// accessChanged reports whether the group's access table has another version than the table that was sent
// last.
func (s *childSender) accessChanged() bool {
	return s.leader.node.Catalog().Access().GetVersion() != s.sentAccess.GetVersion()
}

// sendWelcome sends the first message of the stream. It has this group's position and members, and reports
// whether the child will get records.
func (s *childSender) sendWelcome() error {
	node := s.leader.node
	snap := node.Catalog().Served()
	view := s.childView(snap)
	s.epoch = snap.Position().GetEpoch()
	if err := checkNotReplaced(snap); err != nil {
		return err
	}

	s.isRecovering = recovery.IsPending(snap.Recovery())
	s.isForeign = s.relation(view) == catalog.RelationForeign
	s.welcomedFirstFollower.Store(!s.isForeign && awaitsGroup(snap.Recovery(), s.group))
	s.sentParents = s.leader.parentMembers()
	if s.isForeign && !s.isRecovering {
		node.log.Warn("a group holds a foreign epoch", "epoch", s.feed.At.GetEpoch(), "revision", s.feed.At.GetRevision())
	}

	welcome := &treev1.Welcome{
		Group:        node.cfg.Group,
		Site:         node.cfg.Site,
		Position:     view.Position(),
		Ancestors:    snap.Ancestors(),
		Parents:      s.sentParents,
		ForeignEpoch: s.isForeign,
		Relay:        relayingSite(s.stream.Context()),
		Freezes:      s.lostFreezes(snap),
		Recovering:   s.isRecovering,
	}

	// A restored headquarters sends its signed succession, the statement that it replaces the former one. With
	// that, a child of another epoch can verify it.
	hasSuccession := successionOf(snap) > 0
	if hasSuccession && s.feed.At.GetEpoch() != s.epoch {
		node.trust.renew(snap)
		welcome.Trust = cmp.Or(node.trust.current(), &treev1.Trust{})
	}
	return s.stream.Send(&treev1.AttachResponse{Kind: &treev1.AttachResponse_Welcome{Welcome: welcome}})
}

// checkNotReplaced returns an error if this group is a headquarters that a restored one has replaced.
func checkNotReplaced(snap *catalog.Snapshot) error {
	if r := snap.Recovery(); recovery.IsReplaced(r) {
		return refused("the headquarters at %s has replaced this one", r.GetSuccessor())
	}
	return nil
}

// relation returns how the child must be served, given its position. A child of a foreign epoch whose operator
// has accepted this group's epoch gets a resync.
func (s *childSender) relation(view catalog.View) catalog.Relation {
	if s.isRecovering {
		// The child must get no records yet. Older children also understand a foreign epoch in that way.
		return catalog.RelationForeign
	}

	relation := view.Relation(s.feed.At)
	isNewChild := relation == catalog.RelationFollows && s.feed.At.GetEpoch() == ""
	if isNewChild && s.isAffectedByFreeze() {
		// A new child gets a resync during a freeze. It needs the frozen tags (what the tags were when the freeze
		// began). Only a resync sends all of them, and has an end at which the child's catalog is complete.
		return catalog.RelationResync
	}

	if relation == catalog.RelationForeign && s.hasAcceptedEpoch(view.Position().GetEpoch()) {
		return catalog.RelationResync
	}
	return relation
}

// hasAcceptedEpoch reports whether an operator of the child has accepted epoch in place of the child's own.
func (s *childSender) hasAcceptedEpoch(epoch string) bool {
	return s.acceptedEpoch != "" && s.acceptedEpoch == epoch
}

// sendNext sends the next message of records, if there is one. more reports whether the caller should call it
// again.
func (s *childSender) sendNext(sendPosition bool) (more bool, err error) {
	// Check the grants first, so that nothing is sent that a new access table does not grant.
	if table := s.leader.node.Catalog().Access(); table != s.checkedAccess {
		if err := s.checkGrants(); err != nil {
			return false, err
		}
		s.checkedAccess = table
	}

	// End the stream if a fact has changed on which the welcome was based.
	snap := s.leader.node.Catalog().Served()
	if err := s.checkSameEpoch(snap); err != nil {
		return false, err
	}
	view := s.childView(snap)
	if s.partial != nil && s.offer.hasGrown() {
		// Only a new hello can report which tags the child still has in the additional repositories.
		return false, fmt.Errorf("%w: more of the child's demand is here now", errAttachAgain)
	}
	relation := s.relation(view)
	if isForeignNow := relation == catalog.RelationForeign; isForeignNow != s.isForeign {
		return false, fmt.Errorf("%w: the child's relation to this epoch changed", errAttachAgain)
	}

	switch relation {
	case catalog.RelationFollows:
		return s.sendChanges(view, sendPosition)
	case catalog.RelationResync:
		return true, s.sendResyncPart(view)
	default: // RelationForeign or RelationAhead
		return false, nil
	}
}

// checkSameEpoch returns an error if this group's epoch, or the state of its restore, has changed since the welcome.
func (s *childSender) checkSameEpoch(snap *catalog.Snapshot) error {
	if err := checkNotReplaced(snap); err != nil {
		return err
	}
	if snap.Position().GetEpoch() != s.epoch || recovery.IsPending(snap.Recovery()) != s.isRecovering {
		return fmt.Errorf("%w: the epoch changed", errAttachAgain)
	}
	return nil
}

// sendChanges sends the next message with changes after the child's position. more is as in sendNext.
//
// Changes in repositories that the child does not get only move the child's position. Each new position costs
// a commit in the child's group, so a position without records is sent only if sendPosition is set.
func (s *childSender) sendChanges(view catalog.View, sendPosition bool) (more bool, err error) {
	sizeDivisor := s.sizeDivisor
	if view.IsPartial() {
		// The changes of a partial catalog can't be split, so they get the full size.
		sizeDivisor = fullSizeDivisor
	}
	records, reached, ok := s.feed.Changes(view, s.newSizeCheck(sizeDivisor))
	// If the feed can't provide the changes, the child needs a resync.
	if !ok {
		return true, s.sendResyncPart(view)
	}
	positionIsDue := sendPosition && !proto.Equal(reached, s.feed.At)
	if len(records) == 0 && !positionIsDue {
		return false, nil
	}

	msg := &treev1.Records{
		Records:   records,
		Manifests: s.unsentManifests(records),
		Position:  reached,
	}
	if err := s.sendRecords(msg); err != nil {
		return false, err
	}
	s.feed.Sent(view, reached)
	return true, nil
}

// sendRecords completes a message with the demand, the frozen tags and the signatures, and sends it. It adapts
// the size of the next message to the time that this one took.
func (s *childSender) sendRecords(msg *treev1.Records) error {
	s.offer.announceDemand(msg)
	msg.FrozenTags = s.frozenTags(msg)
	msg.Records = s.leader.node.trust.signRecords(msg.Records, s.group, s.leader.node.Catalog())

	// Two things must arrive before the records, so a heartbeat goes first. The child needs a new signing key
	// before the records that this key has signed. And it must know that a repository needs a login before it
	// gets the next image there.
	if s.leader.node.trust.current() != s.sentTrust || s.accessChanged() {
		if err := s.sendHeartbeat(); err != nil {
			return err
		}
	}

	if len(msg.Records) > 0 {
		// More records may follow, so the child should soon notice if this leader hangs.
		s.rest.wake()
	}
	s.leader.node.metrics.sent.Add(float64(len(msg.Records)))

	began := time.Now()
	err := s.stream.Send(&treev1.AttachResponse{Kind: &treev1.AttachResponse_Records{Records: msg}})
	// Send waits until earlier messages have left, so its duration shows whether the link keeps up.
	switch took := time.Since(began); {
	case took < quickSend:
		s.sizeDivisor = max(s.sizeDivisor/2, fullSizeDivisor)
	case took > slowSend:
		s.sizeDivisor = min(s.sizeDivisor*2, initialSizeDivisor)
	}
	return err
}

// unsentManifests returns the manifests to send with some records, and remembers them as sent. It returns the
// manifests of the records' images that this member has, that this stream has not sent yet, and that fit into
// the limits.
func (s *childSender) unsentManifests(records []*catalogv1.Record) []*transferv1.Manifest {
	store := s.leader.node.cfg.Manifests
	if store == nil {
		return nil
	}

	var out []*transferv1.Manifest
	totalBytes := 0
	for _, rec := range records {
		if catalog.Tombstone(rec) {
			continue
		}
		// Forgetting the sent digests is harmless: at worst, a manifest is sent twice.
		if len(s.sentManifests) > maxSentDigests || s.sentManifests == nil {
			s.sentManifests = map[string]bool{}
		}

		recordBytes := 0
		for _, m := range store.Closure(rec) {
			size := len(m.GetContent())
			if s.sentManifests[m.GetDigest()] || recordBytes+size > maxRecordManifestBytes {
				continue
			}
			if totalBytes+size > maxSendManifestBytes/s.sizeDivisor {
				return out
			}
			recordBytes += size
			totalBytes += size
			s.sentManifests[m.GetDigest()] = true
			out = append(out, m)
		}
	}
	return out
}

// sendParents sends the members of this group, if they have changed since they were sent last.
func (s *childSender) sendParents() error {
	parents := s.leader.parentMembers()
	if proto.Equal(parents, s.sentParents) {
		return nil
	}
	s.sentParents = parents
	return s.stream.Send(&treev1.AttachResponse{Kind: &treev1.AttachResponse_Parents{Parents: parents}})
}

// sendHeartbeat sends a heartbeat. If the child allows it, a heartbeat is skipped while nothing has changed
// and none is due.
func (s *childSender) sendHeartbeat() error {
	snap := s.leader.node.Catalog().Served()
	s.sentFreezes = snap.Freezes(s.leader.node.cfg.Env.Now())
	heartbeat := &treev1.Heartbeat{
		Position:    snap.Position(),
		Time:        timestamppb.New(s.leader.node.cfg.Env.Now()),
		Head:        s.leader.head(),
		Freezes:     s.sentFreezes,
		CutOff:      s.leader.attach.currentCutOff(),
		Unpublished: s.changedUnpublished(),
		Access:      s.changedAccess(),
		Trust:       s.changedTrust(),
		Cloned:      s.leader.clonedReason(s.group),
	}

	if s.canRest {
		heartbeat = s.rest.shorten(heartbeat)
		if heartbeat == nil {
			return nil
		}
		s.leader.table.NoteRest(s.source, s.rest.pause)
	}

	heartbeat.Number = s.leader.heartbeatCount.Add(1)
	return s.stream.Send(&treev1.AttachResponse{Kind: &treev1.AttachResponse_Heartbeat{Heartbeat: heartbeat}})
}

// changedTrust returns the signing keys of headquarters for the next heartbeat, and records them as sent. It
// returns nil if the child already has them, or while the restore of this headquarters is not finished.
func (s *childSender) changedTrust() *treev1.Trust {
	current := s.leader.node.trust.current()
	if current == s.sentTrust || s.isRecovering {
		return nil
	}
	s.sentTrust = current
	return current
}

func sameFreezes(a, b []*catalogv1.Freeze) bool {
	return slices.EqualFunc(a, b, func(x, y *catalogv1.Freeze) bool { return proto.Equal(x, y) })
}

// sendResyncPart sends the next part of a resync, and begins a resync if none can be continued. A resync
// brings a child up to date that can't simply follow the changes since its position. It sends the newest
// changes first, and then the older records. The older records come without manifests if the child probably
// has most of their content.
func (s *childSender) sendResyncPart(view catalog.View) error {
	if !s.feed.Resume(view) {
		// The offer points to s.granted, except while it keeps the demand of a resync from an earlier stream.
		if keepsEarlierDemand := s.offer.demand != s.granted; keepsEarlierDemand {
			// That resync can't be continued, and view was made for its demand. The next call begins a new resync,
			// with a view of the current demand.
			s.offer.setDemand(s.granted)
			return nil
		}
		s.feed.Begin(view, randomID())
		s.leader.node.metrics.resyncs.Inc()
	}

	id, part := s.feed.Next(view, s.newSizeCheck(s.sizeDivisor))
	msg := &treev1.Records{
		Records:    part.Records,
		Position:   part.Position,
		Resync:     id,
		End:        part.End,
		Pruned:     view.Pruned(),
		Since:      &part.Since,
		Difference: part.Difference,
		Partial:    view.IsPartial(),
	}

	// The child probably lacks the content of the newest changes. The same goes for every part of a resync that
	// leaves out what the child has (Difference) or does not keep (Partial).
	needsManifests := part.Newest || part.Difference || msg.Partial
	// But to a child that takes the catalog of a restored headquarters, all records are new, although it already
	// has their manifests.
	replacesCatalog := s.hasAcceptedEpoch(s.epoch)
	if needsManifests && !replacesCatalog {
		msg.Manifests = s.unsentManifests(part.Records)
	}

	err := s.sendRecords(msg)
	if part.End {
		s.offer.setDemand(s.granted)
	}
	return err
}

// newMessageSizeCheck returns a function that is called for one record after another, and reports whether the record
// still fits into the same message. The message may have maxSendRecords records, and
// maxSendRecordBytes/sizeDivisor bytes. The first record always fits.
func (n *Node) newMessageSizeCheck(sizeDivisor int) func(*catalogv1.Record) bool {
	recordsLeft := env.Bound(n.cfg.Env, maxSendRecords)
	size := 0
	return func(rec *catalogv1.Record) bool {
		recordSize := proto.Size(rec)
		isTooLarge := size > 0 && size+recordSize > maxSendRecordBytes/sizeDivisor
		if recordsLeft == 0 || isTooLarge {
			return false
		}
		recordsLeft--
		size += recordSize
		return true
	}
}

// changedUnpublished returns the unpublished pushes at headquarters in the repositories that are granted to
// the child, for the next heartbeat. It returns nil if they have not changed since they were sent last.
func (s *childSender) changedUnpublished() *treev1.Unpublished {
	current := health.InScope(s.leader.roster.Load().GetUnpublished(), s.granted)
	if s.sentUnpublished != nil && proto.Equal(current, s.sentUnpublished) {
		return nil
	}
	s.sentUnpublished = current
	return current
}
