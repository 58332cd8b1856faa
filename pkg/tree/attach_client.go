package tree

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"strings"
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
// The work has three levels: run repeats attempts, attachToAny tries a list of addresses, and runSession
// serves one stream. These terms are used:
//
//   - The position of a catalog is its epoch and revision. With an empty epoch, the group has no catalog yet.
//   - The parent's epoch is foreign if it does not continue the child's catalog. The child then gets no records,
//     usually until an operator accepts that epoch.
//   - The demand is the repositories that this group and the groups below it subscribe to.
//   - A partial catalog has only the records of the tags that the group keeps.
//   - In a resync, the parent sends the records of the demand, and not only the latest changes.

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

// run keeps the group attached to a parent until the leader's term ends. Whenever a stream ends or an attempt
// fails, it pauses and tries again.
func (a *attachClient) run() {
	cfg := &a.leader.node.cfg
	ctx := a.leader.ctx
	defer a.update(func() {
		a.group = ""
		a.foreignEpoch = ""
	})

	// Each kind of failure has its own backoff: the parents refuse this group, or they do not answer, or they
	// replace its stream.
	refusedBackoff := a.leader.node.backoff(cfg.Timeouts.Backoff)
	awayBackoff := a.leader.node.backoff(cfg.Timeouts.Away)
	// At an older parent, the leaders of two groups with the same path replace each other's stream again and
	// again. This backoff slows them down.
	replacedBackoff := a.leader.node.backoff(cfg.Timeouts.Backoff)

	// lastLogged is the error in the last log line.
	lastLogged := ""
	// unreachableSince is when the attempts to reach a parent began to fail.
	var unreachableSince time.Time

	a.answerTimeout = cfg.Timeouts.Call
	a.awaitLevel()

	// A prober finds out which of its addresses answer, and then calls attachToAny.
	parents := a.newProber(ctx, known.Parent)
	fallbacks := a.newProber(ctx, known.Fallback)
	defer parents.stop()
	defer fallbacks.stop()

	firstIndex := 0 // the index of the address to try first
	for ctx.Err() == nil {
		attempt := parents.attach(firstIndex)
		firstIndex = attempt.next
		if attempt.attached {
			unreachableSince = time.Time{}
		} else if unreachableSince.IsZero() {
			unreachableSince = time.Now()
		}

		needsFallback := !attempt.attached &&
			len(a.leader.node.fallbackParents()) > 0 &&
			time.Since(unreachableSince) >= cfg.Timeouts.Fallback
		if needsFallback && ctx.Err() == nil {
			attempt = fallbacks.attach(0 /* first index */)
		}
		err := attempt.err
		if ctx.Err() != nil {
			return
		}

		if attempt.attached {
			a.answerTimeout = cfg.Timeouts.Call
			parents.discardResults()
			fallbacks.discardResults()
		} else if errors.Is(err, errSilent) {
			// The answer may be on its way, behind a long queue on the link. Wait longer next time.
			a.answerTimeout = max(min(2*a.answerTimeout, cfg.Timeouts.Silence), cfg.Timeouts.Call)
		}

		pauses := &awayBackoff
		switch {
		case attempt.refused:
			pauses = &refusedBackoff
		case attempt.attached && errors.Is(err, errReplaced):
			pauses = &replacedBackoff
		case attempt.attached:
			refusedBackoff.reset()
			awayBackoff.reset()
			replacedBackoff.reset()
		}

		a.noteDetached(err)

		level := detachedLogLevel(err, lastLogged)
		lastLogged = err.Error()
		a.leader.node.log.Log(ctx, level, "not attached to a parent", "error", err)

		// An attempt returns only when its stream has ended, so there is always a pause. If the parents did
		// not answer, the pause ends as soon as a connection to one of them works again.
		delay := pauses.nextPause()
		endOnReconnect := pauses == &awayBackoff
		if !a.leader.node.pauseForParents(ctx, delay, endOnReconnect) {
			return
		}
	}
}

// detachedLogLevel returns the level at which to log why the group is not attached. lastLogged is the error in
// the last such line.
func detachedLogLevel(err error, lastLogged string) slog.Level {
	if err.Error() == lastLogged {
		return slog.LevelDebug
	}
	if errors.Is(err, errAttachAgain) {
		return slog.LevelInfo // the stream was ended on purpose
	}
	return slog.LevelWarn
}

// isParentFailure reports whether a stream ended because of what the parent sent or failed to send. Another
// parent may do better.
func isParentFailure(err error) bool { return isRefusal(err) || errors.Is(err, errSilent) }

// isRefusal reports whether err means that one side has refused the other or has sent an invalid message.
// Trying again soon would then fail in the same way.
func isRefusal(err error) bool {
	if errors.Is(err, errAttachAgain) {
		return false
	}
	return errors.Is(err, ErrRefused) || errors.Is(err, ErrRubbish)
}

// attachAttempt is the result of an attempt to attach at a list of addresses.
type attachAttempt struct {
	// attached is set if an address led to the parent's leader, and the stream worked.
	attached bool
	// refused is set if every address answered, and each one refused or sent invalid messages. Only a person
	// can change that.
	refused bool
	// next is the index of the address at which the next attempt begins. Usually it is the following address, because
	// the agent at this address may hang. It is the same address if the stream was ended on purpose, or if a redirect
	// has led the stream to another agent.
	next int
	// err is the reason why the stream ended, or why there was no stream.
	err error
}

// attachToAny tries the addresses in turn, beginning at the index first, and attaches at the first address
// that leads to the parent's leader. It returns when that stream ends, or when all addresses have failed.
// fallback is set if the addresses belong to a fallback parent.
//
// A member that is not the leader answers with a redirect to the leader. If the leader can't be reached there,
// that member is tried again after all other addresses, and is asked to relay the stream.
func (a *attachClient) attachToAny(ctx context.Context, addrs []string, first int, fallback bool) attachAttempt {
	var errs []error
	refusals := 0

	// order has indexes into addrs. It starts with all addresses, and the loop appends the addresses that will
	// be asked to relay.
	var order []int
	for i := range addrs {
		order = append(order, (first+i)%len(addrs))
	}

	for i := 0; i < len(order); i++ {
		index := order[i]
		asksToRelay := i >= len(addrs)
		addr := addrs[index]
		route := addrs[index]
		if asksToRelay {
			route += " as a relay"
		}

		for hop := range maxRedirects {
			attached, redirect, err := a.runSession(ctx, addr, fallback, asksToRelay)
			streamWorked := attached && !isParentFailure(err)
			if ctx.Err() != nil || streamWorked {
				// Begin the next attempt at the following address if the agent at this address may hang. That
				// is possible if this agent served the stream itself, and the stream did not end on purpose.
				mayHang := attached && addr == addrs[index] && !errors.Is(err, errAttachAgain)
				if mayHang {
					index = (index + 1) % len(addrs)
				}
				return attachAttempt{attached: attached, next: index, err: err}
			}

			if attached {
				// The parent has failed, so forget the revision of headquarters that it has reported. That revision may be
				// invalid, too.
				a.head.Store(0)
				a.noteDetached(fmt.Errorf("%s: %w", route, err))
			}

			// Queue this member as a relay now. The loop reaches that entry only if no address leads to the
			// leader.
			if redirect != "" && hop == 0 && !asksToRelay {
				order = append(order, index)
			}
			if asksToRelay && redirect != "" {
				err = errors.New("it does not relay now, or its agent is too old for that")
			}
			isDeadEnd := redirect == "" || redirect == addr || asksToRelay
			if isDeadEnd {
				errs = append(errs, fmt.Errorf("%s: %w", route, err))
				if isRefusal(err) {
					refusals++
				}
				break
			}

			addr = redirect
			route = addrs[index] + ", which leads to " + message.Shorten(addr)
		}
	}

	if len(errs) == 0 {
		errs = append(errs, errors.New("the parents redirect to each other"))
	}
	// The errors are sorted, so that the same errors give the same text and are not logged again.
	slices.SortFunc(errs, func(x, y error) int { return strings.Compare(x.Error(), y.Error()) })
	return attachAttempt{
		refused: refusals == len(errs),
		next:    (first + 1) % len(addrs),
		err:     errors.Join(errs...),
	}
}

// runSession attaches at one address, and serves the stream until it ends. isFallback is set if addr belongs
// to a fallback parent. If relay is set, runSession asks a member that is not the leader to relay the stream.
//
// attached reports whether the group was attached. redirect is the address of the parent's leader, if the
// agent at addr has named another agent. err is the reason why the stream ended, and is never nil.
func (a *attachClient) runSession(
	ctx context.Context, addr string, isFallback, relay bool,
) (attached bool, redirect string, err error) {
	node := a.leader.node
	live := newLiveStream(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer live.cancel(nil)

	answerTimer := time.AfterFunc(a.answerTimeout, func() {
		live.cancel(fmt.Errorf("%w: no answer", errSilent))
	})
	defer answerTimer.Stop()

	// If this side has cancelled the stream, the cause explains more than the error of gRPC.
	endReason := func(err error) error {
		if cause := context.Cause(live.ctx); cause != nil {
			return cause
		}
		return fromStream(err)
	}

	conn, err := node.cfg.Dial(live.ctx, addr)
	if err != nil {
		return false, "", endReason(err)
	}
	hello := a.newHello()
	hello.Relay = relay

	uncompressedConn := conn
	conn = deflate.Conn(uncompressedConn)
	stream, resp, err := openAttachStream(live.ctx, conn, hello)
	// An older agent does not have the compressor, and refuses the call.
	if status.Code(err) == codes.Unimplemented {
		conn = uncompressedConn
		stream, resp, err = openAttachStream(live.ctx, conn, hello)
	}
	if err != nil {
		return false, "", endReason(err)
	}

	// The agent is not the leader. The caller uses this error ("root" means leader) only if the redirect leads
	// nowhere.
	if r := resp.GetRedirect(); r != nil {
		return false, r.GetFabricAddress(), fmt.Errorf("group %q has no root now",
			message.Shorten(r.GetGroup()))
	}
	welcome := resp.GetWelcome()
	if err := a.checkWelcome(stream, welcome); err != nil {
		return false, "", err
	}
	answerTimer.Stop()
	if err := a.checkSuccessor(live.ctx, welcome); err != nil {
		// A stream that is ended on purpose counts as attached, so that it is not taken for a failure of this
		// address.
		return errors.Is(err, errAttachAgain), "", err
	}

	live.callCtx = stream.Context()
	live.touch()
	defer a.noteHeadquartersContact(live, welcome, addr)
	routes := a.newRoutes(welcome, addr, isFallback)
	a.noteAttached(welcome, addr, isFallback)
	a.startStreamWorkers(&wg, live, routes, hello, welcome, addr, isFallback)

	// A group with a catalog starts its updates at once. A new group waits for the first heartbeat, because
	// that may change what the group subscribes to.
	startUpdates := sync.OnceFunc(func() {
		wg.Go(func() {
			if err := a.sendUpdates(live.ctx, stream); !errors.Is(err, io.EOF) { // Recv returns the reason
				live.cancel(err)
			}
		})
	})
	if hello.GetPosition().GetEpoch() != "" {
		startUpdates()
	}

	// Leave this stream as soon as there is a better one: at a real parent, or at the parent's next leader.
	if isFallback {
		wg.Go(func() { a.watchForParent(live) })
	} else {
		wg.Go(func() { a.watchForNextLeader(live, routes, welcome.GetSite()) })
	}

	// If the parent was restored from a backup, first return to it what this group has beyond that backup.
	if err := a.remind(live, conn, welcome); err != nil {
		return true, "", endReason(err)
	}
	// The records of a foreign epoch must not replace any record of this group.
	if !welcome.GetForeignEpoch() {
		wg.Go(func() { a.replaceUnverifiedRecords(live, conn) })
	}
	err = a.receive(live, stream, welcome, routes, hello, startUpdates)
	return true, "", endReason(err)
}

// startStreamWorkers starts goroutines in wg that run beside a stream to the parent, until it ends. They keep
// two things up to date: the routes on which content is fetched, and the tunnel through which the parent calls
// this leader. They also end the stream when the group must attach again.
func (a *attachClient) startStreamWorkers(
	wg *sync.WaitGroup, live *liveStream, routes *parentRoutes,
	hello *treev1.Hello, welcome *treev1.Welcome, addr string, fallback bool,
) {
	wg.Go(func() { routes.run(live.ctx) })
	wg.Go(func() { live.cancelWhenSilent(a.leader.node.cfg.Timeouts.Silence) })
	wg.Go(func() { a.watchDemand(live, hello) })
	wg.Go(func() { a.keepTunnel(live, addr, hello.GetStream()) })
	wg.Go(func() { a.watchAccepted(live, hello.GetAccepted()) })
	wg.Go(func() { a.acceptIfEmpty(live.ctx, welcome) })

	parentIsHeadquarters := grouppath.Parent(welcome.GetGroup()) == ""
	if parentIsHeadquarters && !fallback {
		wg.Go(func() { a.watchHeadquarters(live, welcome, addr) })
	}
}

// noteHeadquartersContact is called when a stream has ended. If the parent was the headquarters that this
// group follows, it records the address and the time of the last message. The next hello reports them.
func (a *attachClient) noteHeadquartersContact(live *liveStream, welcome *treev1.Welcome, addr string) {
	if grouppath.Parent(welcome.GetGroup()) == "" && sendsRecords(welcome) {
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

		// A large change of the health is sent in several updates.
		for more := true; more; {
			var update *treev1.HealthUpdate
			update, more = a.leader.table.Diff(&cursor)
			if update != nil {
				req := &treev1.AttachRequest{Kind: &treev1.AttachRequest_Health{Health: update}}
				if err := stream.Send(req); err != nil {
					return err
				}
			}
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

// watchDemand ends the stream when the group needs other records than its hello has requested, so that the
// next stream can request them. That happens when the demand changes, or the partial catalog that the group
// wants. A new demand costs a resync, so it must first be stable for Timeouts.Demand.
func (a *attachClient) watchDemand(live *liveStream, hello *treev1.Hello) {
	node := a.leader.node
	changed, stop := node.fsm.changed.Watch()
	defer stop()

	for {
		demand := node.demand()
		partial := node.wantedPartial(node.Catalog())
		if !proto.Equal(demand, hello.GetDemand()) || !proto.Equal(partial, hello.GetPartial()) {
			if !pause(live.ctx, node.cfg.Timeouts.Demand) {
				return
			}
			if proto.Equal(demand, node.demand()) {
				live.cancel(fmt.Errorf("%w: the group's demand changed", errAttachAgain))
				return
			}
			continue
		}

		select {
		case <-live.ctx.Done():
			return
		case <-changed:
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
