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

// Bounds of one message of records. They are small because a slow link carries nothing else meanwhile.
const (
	maxSendRecords     = 500
	maxSendRecordBytes = 256 << 10
	maxSendManifests   = 1 << 20   // bytes of manifests with one message
	maxRecordManifests = 512 << 10 // of which for one record; the rest is fetched when needed
	maxRemembered      = 8192      // digests of sent manifests that a stream remembers
)

// A message that is cut by a broken link is lost as a whole. So a series of messages begins with a part of the
// bounds above, which a link of 64 kbit/s carries in ten seconds, and grows while the link keeps up.
const (
	firstShare = 16
	quickSend  = time.Second
	slowSend   = 4 * time.Second
)

// childSender sends a child the records that it lacks. It reads snapshots and only ever waits for its own
// stream, so a slow child delays no other.
type childSender struct {
	l       *leadership
	stream  attachServerStream
	group   string             // the child
	asked   *catalogv1.Scope   // demand of the child
	demand  *catalogv1.Scope   // the part of it that headquarters grants
	partial *catalogv1.Partial // that it asks for; nil: all records
	feed    catalog.Feed
	offer   offer
	// accepted is the epoch that an operator accepted in place of the child's.
	accepted string
	epoch    string
	foreign  bool
	// recovering means that the welcome has said so.
	recovering bool
	parents    *treev1.Parents
	freezes    []*catalogv1.Freeze // as last sent
	// unpublished pushes at headquarters, as last sent.
	unpublished *treev1.Unpublished
	access      *catalogv1.Access // as last sent
	grants      *catalogv1.Access // with which the demand was cut
	// whole is this group's access table, and narrowed is what the child gets of it.
	whole, narrowed *catalogv1.Access
	trust           *treev1.Trust // as last sent
	sent            map[string]bool
	share           int // the next message may have 1/share of the most bytes
	// rests: the child understands Heartbeat.next, so rest chooses its heartbeats.
	rests bool
	rest  restingSender
	src   *health.Source // of the child's reports
	// welcomedFirstFollower means that the child may be the first to follow a restored headquarters. The receiver reads it.
	welcomedFirstFollower atomic.Bool
}

func newChildSender(l *leadership, stream attachServerStream, hello *treev1.Hello, src *health.Source) *childSender {
	asked := catalog.Union(hello.GetDemand())
	s := &childSender{
		l:      l,
		stream: stream,
		group:  hello.GetGroup(),
		asked:  asked,
		demand: catalog.Union(l.n.Catalog().Cut(hello.GetGroup(), asked)),
		feed: catalog.Feed{
			At:       hello.GetPosition(),
			Progress: resyncOf(hello),
			Child:    catalog.Child{Holding: hello.GetHolding(), Refs: hello.GetRefs()},
		},
		accepted: hello.GetAccepted(),
		partial:  hello.GetPartial(),
		rests:    hello.GetRests(),
		rest:     restingSender{timeouts: &l.n.cfg.Timeouts},
		src:      src,
	}
	s.offer = offer{demand: s.demand, announced: s.asked}
	if p := s.feed.Progress; p != nil {
		s.offer.demand = catalog.Union(p.Demand)
	}
	return s
}

func (s *childSender) run(ctx context.Context) error {
	n := s.l.n
	changed, stop := n.fsm.changed.Watch()
	defer stop()
	rosters, stopRosters := n.rosterChanged.Watch()
	defer stopRosters()
	tick := time.NewTicker(n.cfg.Timeouts.Stream)
	defer tick.Stop()
	if err := s.welcome(); err != nil {
		return err
	}
	if err := s.heartbeat(); err != nil { // replaces what the child learned from another stream
		return err
	}
	for whole := true; ; {
		s.share = firstShare
		for more := true; more; {
			if err := ctx.Err(); err != nil {
				return context.Cause(ctx)
			}
			var err error
			if more, err = s.step(whole); err != nil {
				return err
			}
		}
		whole = false
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-changed:
			if !sameFreezes(n.Catalog().Freezes(s.l.n.cfg.Env.Now()), s.freezes) || s.accessChanged() {
				if err := s.heartbeat(); err != nil {
					return err
				}
			}
		case <-rosters:
			if err := s.sendParents(); err != nil {
				return err
			}
		case <-tick.C:
			if err := s.checkGrants(); err != nil {
				return err
			}
			if err := s.sendParents(); err != nil { // the roster does not show all changes of the members
				return err
			}
			s.rest.tick()
			if s.l.hasRivals(s.group) {
				s.rest.wake() // heartbeats show whether they are clones
			}
			if err := s.heartbeat(); err != nil {
				return err
			}
			whole = true
		}
	}
}

// accessChanged reports whether the child lacks the newest version of the access table.
func (s *childSender) accessChanged() bool {
	return s.l.n.Catalog().Access().GetVersion() != s.access.GetVersion()
}

func (s *childSender) welcome() error {
	n := s.l.n
	snap := n.Catalog().Served()
	v := s.offer.view(snap).For(s.group).Partial(s.partial)
	s.epoch = snap.Position().GetEpoch()
	if err := checkNotReplaced(snap); err != nil {
		return err
	}
	s.recovering = recovery.IsPending(snap.Recovery())
	s.foreign = s.relation(v) == catalog.RelationForeign
	s.welcomedFirstFollower.Store(!s.foreign && awaitsGroup(snap.Recovery(), s.group))
	s.parents = s.l.parentMembers()
	if s.foreign && !s.recovering {
		n.log.Warn("a group holds a foreign epoch", "epoch", s.feed.At.GetEpoch(), "revision", s.feed.At.GetRevision())
	}
	w := &treev1.Welcome{
		Group:        n.cfg.Group,
		Site:         n.cfg.Site,
		Position:     v.Position(),
		Ancestors:    snap.Ancestors(),
		Parents:      s.parents,
		ForeignEpoch: s.foreign,
		Relay:        relayOf(s.stream.Context()),
		Freezes:      s.lostFreezes(snap),
		Recovering:   s.recovering,
	}
	if successionOf(snap) > 0 && s.feed.At.GetEpoch() != s.epoch {
		n.trust.renew(snap)
		w.Trust = cmp.Or(n.trust.current(), &treev1.Trust{})
	}
	return s.stream.Send(&treev1.AttachResponse{Kind: &treev1.AttachResponse_Welcome{Welcome: w}})
}

func checkNotReplaced(snap *catalog.Snapshot) error {
	if r := snap.Recovery(); recovery.IsReplaced(r) {
		return refused("the headquarters at %s has replaced this one", r.GetSuccessor())
	}
	return nil
}

// relation returns how the child must be served. A child that accepted this group's epoch gets the whole
// catalog, whatever it has.
func (s *childSender) relation(v catalog.View) catalog.Relation {
	if s.recovering {
		return catalog.RelationForeign // which older children understand, too
	}
	r := v.Relation(s.feed.At)
	if r == catalog.RelationFollows && s.feed.At.GetEpoch() == "" && s.concernsFreeze() {
		return catalog.RelationResync // only a resync sends all frozen tags, and tells the child when it is complete
	}
	if r == catalog.RelationForeign && s.accepted != "" && s.accepted == v.Position().GetEpoch() {
		return catalog.RelationResync
	}
	return r
}

// step sends the next records, if there are any; more: there may be others. Changes outside the child's scope
// only move its position. That is sent only if whole is set, from time to time, since each position is a
// commit in the child's group.
func (s *childSender) step(whole bool) (more bool, err error) {
	if table := s.l.n.Catalog().Access(); table != s.grants { // before anything that it does not grant is sent
		if err := s.checkGrants(); err != nil {
			return false, err
		}
		s.grants = table
	}
	snap := s.l.n.Catalog().Served()
	if err := checkNotReplaced(snap); err != nil {
		return false, err
	}
	if snap.Position().GetEpoch() != s.epoch || recovery.IsPending(snap.Recovery()) != s.recovering {
		return false, fmt.Errorf("%w: the epoch changed", errAgain)
	}
	v := s.offer.view(snap).For(s.group).Partial(s.partial)
	if s.partial != nil && s.offer.hasGrown() { // only a hello says which tags the child still shows in the new repositories
		return false, fmt.Errorf("%w: more of the child's demand is here now", errAgain)
	}
	relation := s.relation(v)
	if (relation == catalog.RelationForeign) != s.foreign {
		return false, fmt.Errorf("%w: the child's relation to this epoch changed", errAgain)
	}
	switch relation {
	case catalog.RelationResync:
		return true, s.resync(v)
	case catalog.RelationFollows:
	case catalog.RelationForeign, catalog.RelationAhead:
		return false, nil
	}
	share := s.share
	if v.IsPartial() {
		share = 1 // its changes can't be split
	}
	records, reached, ok := s.feed.Changes(v, s.budget(share))
	if !ok {
		return true, s.resync(v)
	}
	if len(records) == 0 && (!whole || proto.Equal(reached, s.feed.At)) {
		return false, nil
	}
	if err := s.send(&treev1.Records{
		Records:   records,
		Manifests: s.manifests(records),
		Position:  reached,
	}); err != nil {
		return false, err
	}
	s.feed.Sent(v, reached)
	return true, nil
}

func (s *childSender) send(r *treev1.Records) error {
	s.offer.announceDemand(r)
	r.FrozenTags = s.frozenTags(r)
	r.Records = s.l.n.trust.signRecords(r.Records, s.group, s.l.n.Catalog())
	// The child needs a new signing key before the records that it has signed. And it must know that a repository
	// needs a login before it gets the next image there.
	if s.l.n.trust.current() != s.trust || s.accessChanged() {
		if err := s.heartbeat(); err != nil {
			return err
		}
	}
	if len(r.Records) > 0 {
		s.rest.wake() // more may follow, so the child should soon notice if this root hangs
	}
	s.l.n.metrics.sent.Add(float64(len(r.Records)))
	began := time.Now()
	err := s.stream.Send(&treev1.AttachResponse{Kind: &treev1.AttachResponse_Records{Records: r}})
	switch took := time.Since(began); { // Send waits until earlier messages have left
	case took < quickSend:
		s.share = max(s.share/2, 1)
	case took > slowSend:
		s.share = min(s.share*2, firstShare)
	}
	return err
}

// manifests returns the available manifests below records, without those that this stream has sent already.
func (s *childSender) manifests(records []*catalogv1.Record) []*transferv1.Manifest {
	store := s.l.n.cfg.Manifests
	if store == nil {
		return nil
	}
	var out []*transferv1.Manifest
	total := 0
	for _, rec := range records {
		if catalog.Tombstone(rec) {
			continue
		}
		if len(s.sent) > maxRemembered || s.sent == nil {
			s.sent = map[string]bool{}
		}
		under := 0
		for _, m := range store.Closure(rec) {
			size := len(m.GetContent())
			if s.sent[m.GetDigest()] || under+size > maxRecordManifests {
				continue
			}
			if total+size > maxSendManifests/s.share {
				return out
			}
			under += size
			total += size
			s.sent[m.GetDigest()] = true
			out = append(out, m)
		}
	}
	return out
}

func (s *childSender) sendParents() error {
	now := s.l.parentMembers()
	if proto.Equal(now, s.parents) {
		return nil
	}
	s.parents = now
	return s.stream.Send(&treev1.AttachResponse{Kind: &treev1.AttachResponse_Parents{Parents: now}})
}

// heartbeat sends a heartbeat, unless the stream rests and there is no news.
func (s *childSender) heartbeat() error {
	snap := s.l.n.Catalog().Served()
	s.freezes = snap.Freezes(s.l.n.cfg.Env.Now())
	h := &treev1.Heartbeat{
		Position:    snap.Position(),
		Time:        timestamppb.New(s.l.n.cfg.Env.Now()),
		Head:        s.l.head(),
		Freezes:     s.freezes,
		CutOff:      s.l.attach.currentCutOff(),
		Unpublished: s.changedUnpublished(),
		Access:      s.changedAccess(),
		Trust:       s.changedTrust(),
		Cloned:      s.l.clonedReason(s.group),
	}
	if s.rests {
		h = s.rest.shorten(h)
		if h == nil {
			return nil
		}
		s.l.table.NoteRest(s.src, s.rest.pause)
	}
	h.Number = s.l.heartbeats.Add(1)
	return s.stream.Send(&treev1.AttachResponse{Kind: &treev1.AttachResponse_Heartbeat{Heartbeat: h}})
}

// changedTrust returns the keys of headquarters for a heartbeat; nil if they are as last sent.
func (s *childSender) changedTrust() *treev1.Trust {
	now := s.l.n.trust.current()
	if now == s.trust || s.recovering {
		return nil
	}
	s.trust = now
	return now
}

func sameFreezes(a, b []*catalogv1.Freeze) bool {
	return slices.EqualFunc(a, b, func(x, y *catalogv1.Freeze) bool { return proto.Equal(x, y) })
}

// resync sends the next part of a resync: first the newest changes, then the older records. Those come without
// manifests if the child probably has most of their content.
func (s *childSender) resync(v catalog.View) error {
	if !s.feed.Resume(v) {
		if s.offer.demand != s.demand {
			s.offer.set(s.demand)
			return nil
		}
		s.feed.Begin(v, randomID())
		s.l.n.metrics.resyncs.Inc()
	}
	id, part := s.feed.Next(v, s.budget(s.share))
	r := &treev1.Records{
		Records:    part.Records,
		Position:   part.Position,
		Resync:     id,
		End:        part.End,
		Pruned:     v.Pruned(),
		Since:      &part.Since,
		Difference: part.Difference,
		Partial:    v.IsPartial(),
	}
	// A child that takes the catalog of a restored headquarters gets all records as new ones, but has their manifests.
	replacesCatalog := s.accepted != "" && s.accepted == s.epoch
	if !replacesCatalog && (part.Newest || part.Difference || r.Partial) {
		r.Manifests = s.manifests(part.Records)
	}
	err := s.send(r)
	if part.End {
		s.offer.set(s.demand)
	}
	return err
}

// messageBudget returns a function that reports for one record after another whether it fits into the same
// message, which may have 1/share of maxSendRecordBytes.
func (n *Node) messageBudget(share int) func(*catalogv1.Record) bool {
	left := env.Bound(n.cfg.Env, maxSendRecords)
	size := 0
	return func(rec *catalogv1.Record) bool {
		more := proto.Size(rec)
		if left == 0 || size > 0 && size+more > maxSendRecordBytes/share {
			return false
		}
		left--
		size += more
		return true
	}
}

// changedUnpublished returns the unpublished pushes for a heartbeat; nil if they are as last sent.
func (s *childSender) changedUnpublished() *treev1.Unpublished {
	now := health.InScope(s.l.roster.Load().GetUnpublished(), s.demand)
	if s.unpublished != nil && proto.Equal(now, s.unpublished) {
		return nil
	}
	s.unpublished = now
	return now
}
