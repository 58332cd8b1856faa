package tree

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/transport/deflate"
	"github.com/fanout-io/fanout/internal/transport/known"
	"github.com/fanout-io/fanout/pkg/tree/internal/health"
	"github.com/fanout-io/fanout/pkg/tree/internal/message"
)

// This file has the child's side of the Attach stream. The leader of a child group connects to the leader of
// its parent group and sends a hello. The parent answers with a welcome, and then sends records and heartbeats
// (see attach_receive.go). The child sends acknowledgements and its health.
//
// The work has three levels. In attach_search.go, run repeats attempts, and attachToAny tries a list of
// addresses. Here, runSession serves one stream. These terms are used:
//
//   - The position of a catalog is its epoch and revision. With an empty epoch, the group has no catalog yet.
//   - The parent's epoch is foreign if it does not continue the child's catalog. The child then gets no records,
//     usually until an operator accepts that epoch.
//   - The demand is the repositories that this group and the groups below it subscribe to.
//   - A partial catalog has only the records of the tags that the group keeps.
//   - In a resync, the parent sends the records of the demand, and not only the latest changes.
//   - A fallback parent is a group further up, to which the child attaches while its parent does not answer.

// These constants limit what a child accepts from a parent.
const (
	// maxRedirects limits the agents that are tried for one address, when they redirect to each other.
	maxRedirects = 3
	// maxRecvRecords and maxManifests limit the records and the manifests in one message.
	maxRecvRecords = 4 * maxSendRecords
	maxManifests   = 4096
	// maxManifestBytes limits the size of one manifest.
	maxManifestBytes = 4 << 20
	// maxParents limits the length of a list of the members or addresses of a group above.
	maxParents = 64
)

type attachClientStream = grpc.BidiStreamingClient[treev1.AttachRequest, treev1.AttachResponse]

// attachSession is one stream to a parent.
type attachSession struct {
	addr       string
	isFallback bool        // addr belongs to a fallback parent
	live       *liveStream // has the stream's context, and tracks its silence

	conn    grpc.ClientConnInterface
	stream  attachClientStream
	hello   *treev1.Hello
	welcome *treev1.Welcome
}

// endReason returns why the stream has ended with err. If this side has cancelled the stream, the cause explains
// more than the error of gRPC.
func (s *attachSession) endReason(err error) error {
	if cause := context.Cause(s.live.ctx); cause != nil {
		return cause
	}
	return fromStream(err)
}

// runSession attaches at one address, and serves the stream until it ends. isFallback is set if addr belongs
// to a fallback parent. If relay is set, runSession asks a member that is not the leader to relay the stream.
//
// attached reports whether the group was attached. redirect is the address of the parent's leader, if the
// agent at addr has named another agent. err is the reason why the stream ended, and is never nil.
func (a *attachClient) runSession(
	ctx context.Context, addr string, isFallback, relay bool,
) (attached bool, redirect string, err error) {
	s := &attachSession{addr: addr, isFallback: isFallback, live: newLiveStream(ctx)}
	var wg sync.WaitGroup
	defer wg.Wait()
	defer s.live.cancel(nil)

	answerTimer := time.AfterFunc(a.answerTimeout, func() {
		s.live.cancel(fmt.Errorf("%w: no answer", errSilent))
	})
	defer answerTimer.Stop()

	answer, err := a.openSession(s, relay)
	if err != nil {
		return false, "", s.endReason(err)
	}
	// The agent is not the leader. The caller uses this error ("root" means leader) only if the redirect leads
	// nowhere.
	if r := answer.GetRedirect(); r != nil {
		return false, r.GetFabricAddress(), fmt.Errorf("group %q has no root now",
			message.Shorten(r.GetGroup()))
	}

	s.welcome = answer.GetWelcome()
	if err := a.checkWelcome(s.stream, s.welcome); err != nil {
		return false, "", err
	}
	answerTimer.Stop()
	if err := a.checkSuccessor(s.live.ctx, s.welcome); err != nil {
		// A stream that is ended on purpose counts as attached, so that it is not taken for a failure of this
		// address.
		return errors.Is(err, errAttachAgain), "", err
	}
	return true, "", a.serveSession(&wg, s)
}

// openSession connects to s.addr, sends the hello and returns the first answer. It sets s.conn, s.stream and
// s.hello.
func (a *attachClient) openSession(s *attachSession, relay bool) (answer *treev1.AttachResponse, err error) {
	uncompressedConn, err := a.leader.node.cfg.Dial(s.live.ctx, s.addr)
	if err != nil {
		return nil, err
	}
	s.hello = a.newHello()
	s.hello.Relay = relay

	s.conn = deflate.Conn(uncompressedConn)
	s.stream, answer, err = openAttachStream(s.live.ctx, s.conn, s.hello)
	// An older agent does not have the compressor, and refuses the call.
	if status.Code(err) == codes.Unimplemented {
		s.conn = uncompressedConn
		s.stream, answer, err = openAttachStream(s.live.ctx, s.conn, s.hello)
	}
	return answer, err
}

// serveSession serves a stream that the parent has welcomed, and returns why it has ended. It starts its
// goroutines in wg.
func (a *attachClient) serveSession(wg *sync.WaitGroup, s *attachSession) error {
	s.live.callCtx = s.stream.Context()
	s.live.touch()
	defer a.noteHeadquartersContact(s.live, s.welcome, s.addr)
	routes := a.newRoutes(s.welcome, s.addr, s.isFallback)
	a.noteAttached(s.welcome, s.addr, s.isFallback)
	a.startStreamWorkers(wg, s, routes)

	// A group with a catalog starts its updates at once. A new group waits for the first heartbeat, because
	// that may change what the group subscribes to.
	startUpdates := sync.OnceFunc(func() { a.startUpdates(wg, s) })
	if hasCatalog := s.hello.GetPosition().GetEpoch() != ""; hasCatalog {
		startUpdates()
	}

	// Leave this stream as soon as there is a better one: at a real parent, or at the parent's next leader.
	if s.isFallback {
		wg.Go(func() { a.watchForParent(s.live) })
	} else {
		wg.Go(func() { a.watchForNextLeader(s.live, routes, s.welcome.GetSite()) })
	}

	// If the parent was restored from a backup, first return to it what this group has beyond that backup.
	if err := a.remind(s.live, s.conn, s.welcome); err != nil {
		return s.endReason(err)
	}
	// The records of a foreign epoch must not replace any record of this group.
	if !s.welcome.GetForeignEpoch() {
		wg.Go(func() { a.replaceUnverifiedRecords(s.live, s.conn) })
	}
	return s.endReason(a.receive(s, routes, startUpdates))
}

// startUpdates runs sendUpdates in wg, and ends the stream if that fails.
func (a *attachClient) startUpdates(wg *sync.WaitGroup, s *attachSession) {
	wg.Go(func() {
		// After io.EOF the stream has already ended, and Recv returns the reason.
		if err := a.sendUpdates(s.live.ctx, s.stream); !errors.Is(err, io.EOF) {
			s.live.cancel(err)
		}
	})
}

// startStreamWorkers starts goroutines in wg that run beside a stream to the parent, until it ends. They keep
// two things up to date: the routes on which content is fetched, and the tunnel through which the parent calls
// this leader. They also end the stream when the group must attach again.
func (a *attachClient) startStreamWorkers(wg *sync.WaitGroup, s *attachSession, routes *parentRoutes) {
	wg.Go(func() { routes.run(s.live.ctx) })
	wg.Go(func() { s.live.cancelWhenSilent(a.leader.node.cfg.Timeouts.Silence) })
	wg.Go(func() { a.watchDemand(s.live, s.hello) })
	wg.Go(func() { a.keepTunnel(s.live, s.addr, s.hello.GetStream()) })
	wg.Go(func() { a.watchAccepted(s.live, s.hello.GetAccepted()) })
	wg.Go(func() { a.acceptIfEmpty(s.live.ctx, s.welcome) })

	if isFromHeadquarters(s.welcome) && !s.isFallback {
		wg.Go(func() { a.watchHeadquarters(s.live, s.welcome, s.addr) })
	}
}

// isFromHeadquarters reports whether the sender of a welcome is a headquarters, a group without a parent.
func isFromHeadquarters(welcome *treev1.Welcome) bool {
	return grouppath.Parent(welcome.GetGroup()) == ""
}

// noteHeadquartersContact is called when a stream has ended. If the parent was the headquarters that this
// group follows, it records the address and the time of the last message. The next hello reports them.
func (a *attachClient) noteHeadquartersContact(live *liveStream, welcome *treev1.Welcome, addr string) {
	if isFromHeadquarters(welcome) && sendsRecords(welcome) {
		a.headquartersContact.Store(&contact{addr, *live.lastReceived.Load()})
	}
}

// newRoutes returns the routes to the members of the parent group that has sent a welcome. addr is the address
// to which the stream is connected.
func (a *attachClient) newRoutes(welcome *treev1.Welcome, addr string, fallback bool) *parentRoutes {
	cfg := &a.leader.node.cfg
	routes := &parentRoutes{
		client:              a,
		group:               welcome.GetGroup(),
		gateway:             Peer{Site: connectedSite(welcome), Addr: addr},
		role:                known.Parent,
		configured:          cfg.Parents,
		isOtherHeadquarters: !sendsRecords(welcome) && a.isOtherHeadquarters(welcome),
	}
	if fallback {
		routes.role = known.Fallback
		routes.configured = cfg.FallbackParents
	}

	routes.setMembers(welcome.GetParents())
	// The sources of content must be known before the first record arrives.
	routes.publishSources(welcome.GetParents().GetMembers(), nil /* no routes were found yet */)
	return routes
}

// sendsRecords reports whether the parent that has sent a welcome will send records to this group. It will if
// it has a catalog whose epoch is not foreign.
func sendsRecords(welcome *treev1.Welcome) bool {
	return !welcome.GetForeignEpoch() && welcome.GetPosition().GetEpoch() != ""
}

// openAttachStream opens an Attach stream and sends the hello. It returns the stream and the first answer.
func openAttachStream(ctx context.Context, conn grpc.ClientConnInterface, hello *treev1.Hello) (
	attachClientStream, *treev1.AttachResponse, error,
) {
	stream, err := treev1.NewTreeServiceClient(conn).Attach(ctx)
	if err != nil {
		return nil, nil, err
	}

	// Send returns io.EOF if the stream has already ended. Recv then returns the reason or the redirect.
	err = stream.Send(&treev1.AttachRequest{Kind: &treev1.AttachRequest_Hello{Hello: hello}})
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, nil, err
	}
	resp, err := stream.Recv()
	return stream, resp, err
}

// newHello returns the first message of a stream. It describes this group, what its catalog has, and which
// records it requests.
func (a *attachClient) newHello() *treev1.Hello {
	node := a.leader.node
	snap := node.Catalog()
	hello := &treev1.Hello{
		Group:         node.cfg.Group,
		Site:          node.cfg.Site,
		Version:       node.cfg.Version,
		Labels:        snap.Settings().GetLabels(),
		Position:      snap.Reached(),
		Demand:        node.demand(),
		Accepted:      snap.Accepted(),
		Progress:      snap.Progress(),
		Stream:        randomID(),
		FabricAddress: node.cfg.FabricAdvertise,
		Cloned:        a.clonedReason(),
		// Rests allows the parent to send fewer heartbeats while nothing happens.
		Rests: true,
		// Holding describes the records that the group already has, so that a resync can leave them out.
		Holding: snap.Holding(),
		Partial: node.wantedPartial(snap),
	}

	if contact := a.headquartersContact.Load(); contact != nil {
		hello.HeardHeadquarters = durationpb.New(time.Since(contact.at))
		hello.HeadquartersAddress = contact.addr
	}
	if hello.Partial != nil {
		hello.Refs = node.refsToReport(snap, hello.Demand)
	}
	return hello
}

// checkWelcome returns an error if the welcome is missing or malformed, or if its sender may not act as a
// parent of this group.
func (a *attachClient) checkWelcome(stream attachClientStream, welcome *treev1.Welcome) error {
	switch {
	case welcome == nil:
		return message.Errorf("the first answer is neither a welcome nor a redirect")
	case !grouppath.Below(a.leader.node.cfg.Group, welcome.GetGroup()):
		return refused("group %.80q is not above %s: correct fabric.parents", welcome.GetGroup(), a.leader.node.cfg.Group)
	case !message.ValidText(welcome.GetGroup(), welcome.GetSite(), welcome.GetRelay()):
		return message.Errorf("malformed welcome")
	}

	if err := a.leader.node.cfg.AuthorizePeer(stream.Context(), welcome.GetGroup(), connectedSite(welcome)); err != nil {
		return refused("parent: %v", err)
	}
	return checkParents(welcome.GetParents())
}

// checkParents returns an error if the parent's list of its members is too long or malformed.
func checkParents(p *treev1.Parents) error {
	if len(p.GetMembers()) > maxParents {
		return message.Errorf("%d parents", len(p.GetMembers()))
	}
	for _, m := range p.GetMembers() {
		if !message.ValidText(m.GetSite(), m.GetFabricAddress()) {
			return message.Errorf("malformed parents")
		}
	}
	return checkGroupAddresses(p.GetAll(), p.GetAbove())
}

// connectedSite returns the site at the other end of the stream's connection. That is the member that relays
// the stream, or else the parent's leader.
func connectedSite(welcome *treev1.Welcome) string {
	return cmp.Or(welcome.GetRelay(), welcome.GetSite())
}

// noteAttached records that a parent has accepted this group, and resets the state of the previous stream.
func (a *attachClient) noteAttached(welcome *treev1.Welcome, addr string, fallback bool) {
	a.leader.node.metrics.attachments.Inc()
	a.leader.node.log.Info("attached to a parent", "parent", welcome.GetGroup(), "peer", welcome.GetSite(), "address", addr,
		"fallback", fallback)

	a.lastHeartbeat.Store(0)
	a.heartbeatPause.Store(0)
	// head is the newest revision of headquarters that is known here. It replaces the one that an earlier
	// parent has reported, even if it is lower.
	a.head.Store(welcome.GetPosition().GetRevision())

	a.update(func() {
		a.group = welcome.GetGroup()
		a.state = ""
		a.reason = ""
		a.whyDetached = ""
		a.foreignEpoch = ""
		a.detachedAt = time.Time{}
		a.attachedAt = a.leader.node.cfg.Env.Now()
		a.cutOff = nil
		a.unpublished = nil
		a.offered = offeredCatalog{ancestors: welcome.GetAncestors()}

		switch {
		case welcome.GetRecovering():
			a.foreignEpoch = welcome.GetPosition().GetEpoch()
			a.setEpochProblem("the restore of headquarters is not finished", "run this there: fanoutctl restore --finish")
		case welcome.GetForeignEpoch():
			a.foreignEpoch = welcome.GetPosition().GetEpoch()
			a.setEpochProblem(a.leader.node.describeForeignEpoch(a.group, a.foreignEpoch))
		case fallback:
			a.state = string(states.Degraded)
			a.reason = "attached to the fallback parent " + welcome.GetGroup() + ": no parent answers"
		}
	})
	a.callOnParent(welcome.GetGroup(), welcome.GetSite(), fallback, "" /* why detached */)
}

// sendUpdates sends acknowledgements and health to the parent, until ctx ends or the stream fails. It sends
// them after each change, and at intervals to show that this leader is alive.
func (a *attachClient) sendUpdates(ctx context.Context, stream attachClientStream) error {
	timeouts := a.leader.node.cfg.Timeouts
	acked, stopAcked := a.ackDue.Watch()
	defer stopAcked()
	changed, stopChanged := a.leader.table.Changed.Watch()
	defer stopChanged()
	tick := time.NewTicker(timeouts.Stream)
	defer tick.Stop()

	var cursor health.Cursor
	acks := acknowledger{client: a}
	for {
		if ack := acks.next(); ack != nil {
			req := &treev1.AttachRequest{Kind: &treev1.AttachRequest_Ack{Ack: ack}}
			if err := stream.Send(req); err != nil {
				return err
			}
		}

		if err := a.sendHealthChanges(stream, &cursor); err != nil {
			return err
		}

		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-tick.C:
		case <-acked:
		case <-changed:
		}
		if !pause(ctx, timeouts.Settle) {
			return context.Cause(ctx)
		}
	}
}

// sendHealthChanges sends what has changed in the health table since cursor, which it advances. A large change
// takes several updates.
func (a *attachClient) sendHealthChanges(stream attachClientStream, cursor *health.Cursor) error {
	for {
		update, more := a.leader.table.Diff(cursor)
		if update != nil {
			req := &treev1.AttachRequest{Kind: &treev1.AttachRequest_Health{Health: update}}
			if err := stream.Send(req); err != nil {
				return err
			}
		}
		if !more {
			return nil
		}
	}
}

// watchDemand ends the stream when the group needs other records than its hello has requested, so that the
// next stream can request them. That happens when the demand changes, or the partial catalog that the group
// wants. A new demand costs a resync, so it must first be stable for Timeouts.Demand.
func (a *attachClient) watchDemand(live *liveStream, hello *treev1.Hello) {
	node := a.leader.node
	changed, stop := node.fsm.changed.Watch()
	defer stop()

	// A key for upgrades changes the demand, and shows only in this site's report.
	var reportChanged <-chan struct{}
	if node.cfg.TakesUpgrades != nil {
		var stopReports func()
		reportChanged, stopReports = node.ownTable.Changed.Watch()
		defer stopReports()
	}

	for {
		demand := node.demand()
		partial := node.wantedPartial(node.Catalog())
		if proto.Equal(demand, hello.GetDemand()) && proto.Equal(partial, hello.GetPartial()) {
			select {
			case <-live.ctx.Done():
				return
			case <-changed:
			case <-reportChanged:
			}
			continue
		}

		if !pause(live.ctx, node.cfg.Timeouts.Demand) {
			return
		}
		if isStable := proto.Equal(demand, node.demand()); isStable {
			live.cancel(fmt.Errorf("%w: the group's demand changed", errAttachAgain))
			return
		}
	}
}

// watchAccepted ends the stream when an operator accepts a foreign epoch, because only the hello of the next
// stream can report that to the parent. epochInHello is the accepted epoch that this stream has reported.
//
// The stream continues if Snapshot.Accepted becomes empty. That only means that all records of the accepted
// epoch have arrived.
func (a *attachClient) watchAccepted(live *liveStream, epochInHello string) {
	n := a.leader.node
	changed, stop := n.fsm.changed.Watch()
	defer stop()

	for {
		if accepted := n.Catalog().Accepted(); accepted != "" && accepted != epochInHello {
			live.cancel(fmt.Errorf("%w: epoch %s was accepted", errAttachAgain, accepted))
			return
		}
		select {
		case <-live.ctx.Done():
			return
		case <-changed:
		}
	}
}
