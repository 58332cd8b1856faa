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

// Bounds of what a parent may send.
const (
	maxRedirects     = 3
	maxRecvRecords   = 4 * maxSendRecords
	maxManifests     = 4096
	maxManifestBytes = 4 << 20
	maxParents       = 64
)

type attachClientStream = grpc.BidiStreamingClient[treev1.AttachRequest, treev1.AttachResponse]

// run attaches to a parent again and again until the term ends.
func (a *attachClient) run() {
	cfg := &a.l.node.cfg
	ctx := a.l.ctx
	defer a.set(func() {
		a.group = ""
		a.foreignEpoch = ""
	})
	refusedBackoff := a.l.node.backoff(cfg.Timeouts.Backoff)
	awayBackoff := a.l.node.backoff(cfg.Timeouts.Away)
	// At an older parent, two roots of a group with the same path replace each other's stream again and again:
	// slow them down.
	replacedBackoff := a.l.node.backoff(cfg.Timeouts.Backoff)
	lastLogged := ""               // the error in the last log line
	var unreachableSince time.Time // since when no parent could be reached
	a.answerTimeout = cfg.Timeouts.Call
	a.awaitLevel()
	parents := a.newProber(ctx, known.Parent)
	fallbacks := a.newProber(ctx, known.Fallback)
	defer parents.stop()
	defer fallbacks.stop()
	for first := 0; ctx.Err() == nil; {
		attempt := parents.attach(first)
		first = attempt.next
		if attempt.attached {
			unreachableSince = time.Time{}
		} else if unreachableSince.IsZero() {
			unreachableSince = time.Now()
		}
		if !attempt.attached && len(a.l.node.fallbackParents()) > 0 && time.Since(unreachableSince) >= cfg.Timeouts.Fallback &&
			ctx.Err() == nil {
			attempt = fallbacks.attach(0)
		}
		err := attempt.err
		if ctx.Err() != nil {
			return
		}
		if attempt.attached {
			a.answerTimeout = cfg.Timeouts.Call
			parents.discardResults()
			fallbacks.discardResults()
		} else if errors.Is(err, errSilent) { // the answer may be on its way, behind a long queue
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
		level := slog.LevelWarn
		switch {
		case err.Error() == lastLogged:
			level = slog.LevelDebug
		case errors.Is(err, errAttachAgain):
			level = slog.LevelInfo
		}
		lastLogged = err.Error()
		a.l.node.log.Log(ctx, level, "not attached to a parent", "error", err)
		if !a.l.node.pauseForParents(ctx, pauses.step(), pauses == &awayBackoff) {
			return
		}
	}
}

// isParentFailure reports whether a stream ended because of what the parent sent or failed to send. Another
// parent may do better.
func isParentFailure(err error) bool { return isRefusal(err) || errors.Is(err, errSilent) }

// isRefusal reports whether trying again soon would fail again.
func isRefusal(err error) bool {
	return !errors.Is(err, errAttachAgain) && (errors.Is(err, ErrRefused) || errors.Is(err, ErrRubbish))
}

// attachAttempt is the result of trying a list of addresses.
type attachAttempt struct {
	// attached: one address led to a root, and the stream worked.
	attached bool
	// refused: every address answered, and each refused or sent invalid messages. Only a person can change
	// that.
	refused bool
	// next is the address to begin with next time: the one that worked, or the one after it if it failed or
	// its connection was lost, since it may hang.
	next int
	// err is how the stream ended, or why there was none.
	err error
}

// attachToAny attaches to the first address, beginning at first, that leads to a root. It returns when that
// stream ends. If the root can't be reached where members redirect to, they are asked to relay.
func (a *attachClient) attachToAny(ctx context.Context, addrs []string, first int, fallback bool) attachAttempt {
	var errs []error
	refusals := 0
	var order []int // of the addresses: first all, then those that are asked to relay
	for i := range addrs {
		order = append(order, (first+i)%len(addrs))
	}
	for i := 0; i < len(order); i++ {
		index := order[i]
		relay := i >= len(addrs)
		addr := addrs[index]
		route := addrs[index]
		if relay {
			route += " as a relay"
		}
		for hop := range maxRedirects {
			attached, redirect, err := a.runSession(ctx, addr, fallback, relay)
			if ctx.Err() != nil || attached && !isParentFailure(err) {
				if attached && addr == addrs[index] && !errors.Is(err, errAttachAgain) {
					index = (index + 1) % len(addrs)
				}
				return attachAttempt{attached: attached, next: index, err: err}
			}
			if attached {
				a.head.Store(0) // its revision of headquarters may be invalid too
				a.noteDetached(fmt.Errorf("%s: %w", route, err))
			}
			if redirect != "" && hop == 0 && !relay {
				order = append(order, index)
			}
			if relay && redirect != "" {
				err = errors.New("it does not relay now, or its agent is too old for that")
			}
			if redirect == "" || redirect == addr || relay {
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
	// Sorted, so that the same errors give the same text and are not logged again.
	slices.SortFunc(errs, func(x, y error) int { return strings.Compare(x.Error(), y.Error()) })
	return attachAttempt{refused: refusals == len(errs), next: (first + 1) % len(addrs), err: errors.Join(errs...)}
}

// runSession attaches to one address and serves the stream until it ends.
func (a *attachClient) runSession(ctx context.Context, addr string,
	fallback, relay bool) (attached bool, redirect string, err error) {
	node := a.l.node
	live := newLiveStream(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer live.cancel(nil)
	answerTimer := time.AfterFunc(a.answerTimeout, func() { live.cancel(fmt.Errorf("%w: no answer", errSilent)) })
	defer answerTimer.Stop()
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
	plain, conn := conn, deflate.Conn(conn)
	stream, resp, err := openAttachStream(live.ctx, conn, hello)
	if status.Code(err) == codes.Unimplemented { // an older agent lacks the compressor
		conn = plain
		stream, resp, err = openAttachStream(live.ctx, conn, hello)
	}
	if err != nil {
		return false, "", endReason(err)
	}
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
		return errors.Is(err, errAttachAgain), "", err
	}
	live.callCtx = stream.Context()
	live.touch()
	defer a.noteHeadquartersContact(live, welcome, addr)
	routes := a.newRoutes(welcome, addr, fallback)
	a.noteAttached(welcome, addr, fallback)
	wg.Go(func() { routes.run(live.ctx) })
	wg.Go(func() { live.cancelWhenSilent(node.cfg.Timeouts.Silence) })
	wg.Go(func() { a.watchDemand(live, hello) })
	wg.Go(func() { a.keepTunnel(live, addr, hello.GetStream()) })
	wg.Go(func() { a.watchAccepted(live, hello.GetAccepted()) })
	wg.Go(func() { a.acceptIfEmpty(live.ctx, welcome) })
	if grouppath.Parent(welcome.GetGroup()) == "" && !fallback {
		wg.Go(func() { a.watchHeadquarters(live, welcome, addr) })
	}
	startUpdates := sync.OnceFunc(func() {
		wg.Go(func() {
			if err := a.sendUpdates(live.ctx, stream); !errors.Is(err, io.EOF) { // Recv returns the reason
				live.cancel(err)
			}
		})
	})
	if hello.GetPosition().GetEpoch() != "" { // the first heartbeat may change what a new group subscribes to
		startUpdates()
	}
	if fallback {
		wg.Go(func() { a.watchForParent(live) })
	} else {
		wg.Go(func() { a.watchForNextLeader(live, routes, welcome.GetSite()) })
	}
	if err := a.remind(live, conn, welcome); err != nil {
		return true, "", endReason(err)
	}
	if !welcome.GetForeignEpoch() { // the records of another history replace none of this one
		wg.Go(func() { a.keepSigned(live, conn) })
	}
	return true, "", endReason(a.receive(live, stream, welcome, routes, hello, startUpdates))
}

// noteHeadquartersContact remembers the last message of a stream that has ended, if that came from the group's own headquarters.
func (a *attachClient) noteHeadquartersContact(live *liveStream, welcome *treev1.Welcome, addr string) {
	if grouppath.Parent(welcome.GetGroup()) == "" && sendsRecords(welcome) {
		a.heard.Store(&contact{addr, *live.lastReceived.Load()})
	}
}

// newRoutes returns the routes to the parent that has sent a welcome.
func (a *attachClient) newRoutes(welcome *treev1.Welcome, addr string, fallback bool) *parentRoutes {
	cfg := &a.l.node.cfg
	routes := &parentRoutes{
		a:          a,
		group:      welcome.GetGroup(),
		gate:       Peer{Site: connectedSite(welcome), Addr: addr},
		role:       known.Parent,
		configured: cfg.Parents,
		unfollowed: !sendsRecords(welcome) && a.isOtherHeadquarters(welcome),
	}
	if fallback {
		routes.role = known.Fallback
		routes.configured = cfg.FallbackParents
	}
	routes.setMembers(welcome.GetParents())
	routes.publish(welcome.GetParents().GetMembers(), nil) // before the first record needs a source
	return routes
}

// sendsRecords reports whether a child takes the records of the parent that has sent a welcome.
func sendsRecords(welcome *treev1.Welcome) bool {
	return !welcome.GetForeignEpoch() && welcome.GetPosition().GetEpoch() != ""
}

// openAttachStream opens a stream, and returns it with the answer to a hello.
func openAttachStream(ctx context.Context, conn grpc.ClientConnInterface, hello *treev1.Hello) (
	attachClientStream, *treev1.AttachResponse, error,
) {
	stream, err := treev1.NewTreeServiceClient(conn).Attach(ctx)
	if err != nil {
		return nil, nil, err
	}
	// If the stream has already ended, Recv returns the reason or the redirect.
	if err := stream.Send(&treev1.AttachRequest{Kind: &treev1.AttachRequest_Hello{Hello: hello}}); err != nil &&
		!errors.Is(err, io.EOF) {
		return nil, nil, err
	}
	resp, err := stream.Recv()
	return stream, resp, err
}

func (a *attachClient) newHello() *treev1.Hello {
	node := a.l.node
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
		Rests:         true,
		Holding:       snap.Holding(),
		Partial:       node.wantedPartial(snap),
	}
	if contact := a.heard.Load(); contact != nil {
		hello.HeardHeadquarters = durationpb.New(time.Since(contact.at))
		hello.HeadquartersAddress = contact.addr
	}
	if hello.Partial != nil {
		hello.Refs = node.refsToReport(snap, hello.Demand)
	}
	return hello
}

func (a *attachClient) checkWelcome(stream attachClientStream, welcome *treev1.Welcome) error {
	switch {
	case welcome == nil:
		return message.Errorf("the first answer is neither a welcome nor a redirect")
	case !grouppath.Below(a.l.node.cfg.Group, welcome.GetGroup()):
		return refused("group %.80q is not above %s: correct fabric.parents", welcome.GetGroup(), a.l.node.cfg.Group)
	case !message.ValidText(welcome.GetGroup(), welcome.GetSite(), welcome.GetRelay()):
		return message.Errorf("malformed welcome")
	}
	if err := a.l.node.cfg.AuthorizePeer(stream.Context(), welcome.GetGroup(), connectedSite(welcome)); err != nil {
		return refused("parent: %v", err)
	}
	return checkParents(welcome.GetParents())
}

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

// connectedSite returns the site from which a welcome has arrived: the parent's root, or a member that relays.
func connectedSite(welcome *treev1.Welcome) string {
	return cmp.Or(welcome.GetRelay(), welcome.GetSite())
}

func (a *attachClient) noteAttached(welcome *treev1.Welcome, addr string, fallback bool) {
	a.l.node.metrics.attachments.Inc()
	a.l.node.log.Info("attached to a parent", "parent", welcome.GetGroup(), "peer", welcome.GetSite(), "address", addr,
		"fallback", fallback)
	a.heartbeat.Store(0)
	a.pause.Store(0)
	a.head.Store(welcome.GetPosition().GetRevision()) // replaces what an earlier parent reported
	a.set(func() {
		a.group = welcome.GetGroup()
		a.state = ""
		a.reason = ""
		a.whyDetached = ""
		a.foreignEpoch = ""
		a.detached = time.Time{}
		a.attached = a.l.node.cfg.Env.Now()
		a.cutOff = nil
		a.unpublished = nil
		a.offered = offeredCatalog{ancestors: welcome.GetAncestors()}
		switch {
		case welcome.GetRecovering():
			a.foreignEpoch = welcome.GetPosition().GetEpoch()
			a.setEpochProblem("the restore of headquarters is not finished", "run this there: fanoutctl restore --finish")
		case welcome.GetForeignEpoch():
			a.foreignEpoch = welcome.GetPosition().GetEpoch()
			a.setEpochProblem(a.l.node.describeForeignEpoch(a.group, a.foreignEpoch))
		case fallback:
			a.state = string(states.Degraded)
			a.reason = "attached to the fallback parent " + welcome.GetGroup() + ": no parent answers"
		}
	})
	a.notifyParent(welcome.GetGroup(), welcome.GetSite(), fallback, "")
}

// sendUpdates sends acknowledgements and health to the parent: after changes, and to show that it is alive.
func (a *attachClient) sendUpdates(ctx context.Context, stream attachClientStream) error {
	timeouts := a.l.node.cfg.Timeouts
	acked, stopAcked := a.acked.Watch()
	defer stopAcked()
	changed, stopChanged := a.l.table.Changed.Watch()
	defer stopChanged()
	tick := time.NewTicker(timeouts.Stream)
	defer tick.Stop()
	var cursor health.Cursor
	acks := acknowledger{a: a}
	for {
		if ack := acks.next(); ack != nil {
			if err := stream.Send(&treev1.AttachRequest{Kind: &treev1.AttachRequest_Ack{Ack: ack}}); err != nil {
				return err
			}
		}
		for more := true; more; {
			var update *treev1.HealthUpdate
			update, more = a.l.table.Diff(&cursor)
			if update != nil {
				if err := stream.Send(&treev1.AttachRequest{
					Kind: &treev1.AttachRequest_Health{Health: update}}); err != nil {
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

// watchDemand ends the stream when the demand of this group and those below it has changed for some time. The
// next stream asks for the new one.
func (a *attachClient) watchDemand(live *liveStream, hello *treev1.Hello) {
	node := a.l.node
	changed, stop := node.fsm.changed.Watch()
	defer stop()
	for {
		if now, partial := node.demand(), node.wantedPartial(node.Catalog()); !proto.Equal(now, hello.GetDemand()) ||
			!proto.Equal(partial, hello.GetPartial()) {
			if !pause(live.ctx, node.cfg.Timeouts.Demand) {
				return
			}
			if proto.Equal(now, node.demand()) {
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

// watchAccepted ends the stream when an operator accepts an epoch, as the next stream reports it to the
// parent. When that epoch arrives, no new stream is needed.
func (a *attachClient) watchAccepted(live *liveStream, sent string) {
	n := a.l.node
	changed, stop := n.fsm.changed.Watch()
	defer stop()
	for {
		if accepted := n.Catalog().Accepted(); accepted != "" && accepted != sent {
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
