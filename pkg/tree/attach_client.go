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
	maxRedirects   = 3
	maxRecvRecords = 4 * maxSendRecords
	maxManifests   = 4096
	maxManifest    = 4 << 20
	maxParents     = 64
)

type attachClientStream = grpc.BidiStreamingClient[treev1.AttachRequest, treev1.AttachResponse]

// run attaches to a parent again and again until the term ends.
func (a *attachClient) run() {
	cfg := &a.l.n.cfg
	ctx := a.l.ctx
	defer a.set(func() {
		a.group = ""
		a.foreignEpoch = ""
	})
	refusals := a.l.n.backoff(cfg.Timeouts.Backoff)
	away := a.l.n.backoff(cfg.Timeouts.Away)
	// At an older parent, two roots of a group with the same path replace each other's stream again and again:
	// slow them down.
	replaced := a.l.n.backoff(cfg.Timeouts.Backoff)
	logged := ""       // the error in the last log line
	var lost time.Time // since when no parent could be reached
	a.answerTimeout = cfg.Timeouts.Call
	a.awaitLevel()
	parents := a.newProber(ctx, known.Parent)
	fallbacks := a.newProber(ctx, known.Fallback)
	defer parents.stop()
	defer fallbacks.stop()
	for first := 0; ctx.Err() == nil; {
		tr := parents.attach(first)
		first = tr.next
		if tr.attached {
			lost = time.Time{}
		} else if lost.IsZero() {
			lost = time.Now()
		}
		if !tr.attached && len(a.l.n.fallbackParents()) > 0 && time.Since(lost) >= cfg.Timeouts.Fallback &&
			ctx.Err() == nil {
			tr = fallbacks.attach(0)
		}
		err := tr.err
		if ctx.Err() != nil {
			return
		}
		if tr.attached {
			a.answerTimeout = cfg.Timeouts.Call
			parents.discardResults()
			fallbacks.discardResults()
		} else if errors.Is(err, errSilent) { // the answer may be on its way, behind a long queue
			a.answerTimeout = max(min(2*a.answerTimeout, cfg.Timeouts.Silence), cfg.Timeouts.Call)
		}
		pauses := &away
		switch {
		case tr.refused:
			pauses = &refusals
		case tr.attached && errors.Is(err, errReplaced):
			pauses = &replaced
		case tr.attached:
			refusals.reset()
			away.reset()
			replaced.reset()
		}
		a.noteDetached(err)
		level := slog.LevelWarn
		switch {
		case err.Error() == logged:
			level = slog.LevelDebug
		case errors.Is(err, errAgain):
			level = slog.LevelInfo
		}
		logged = err.Error()
		a.l.n.log.Log(ctx, level, "not attached to a parent", "error", err)
		if !a.l.n.pauseForParents(ctx, pauses.step(), pauses == &away) {
			return
		}
	}
}

// isParentFailure reports whether a stream ended because of what the parent sent or failed to send. Another
// parent may do better.
func isParentFailure(err error) bool { return isRefusal(err) || errors.Is(err, errSilent) }

// isRefusal reports whether trying again soon would fail again.
func isRefusal(err error) bool {
	return !errors.Is(err, errAgain) && (errors.Is(err, ErrRefused) || errors.Is(err, ErrRubbish))
}

// attempt is the result of trying a list of addresses.
type attempt struct {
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
func (a *attachClient) attachToAny(ctx context.Context, addrs []string, first int, fallback bool) attempt {
	var errs []error
	refusals := 0
	var order []int // of the addresses: first all, then those that are asked to relay
	for i := range addrs {
		order = append(order, (first+i)%len(addrs))
	}
	for i := 0; i < len(order); i++ {
		at := order[i]
		relay := i >= len(addrs)
		addr := addrs[at]
		path := addrs[at]
		if relay {
			path += " as a relay"
		}
		for hop := range maxRedirects {
			attached, redirect, err := a.session(ctx, addr, fallback, relay)
			if ctx.Err() != nil || attached && !isParentFailure(err) {
				if attached && addr == addrs[at] && !errors.Is(err, errAgain) {
					at = (at + 1) % len(addrs)
				}
				return attempt{attached: attached, next: at, err: err}
			}
			if attached {
				a.head.Store(0) // its revision of headquarters may be invalid too
				a.noteDetached(fmt.Errorf("%s: %w", path, err))
			}
			if redirect != "" && hop == 0 && !relay {
				order = append(order, at)
			}
			if relay && redirect != "" {
				err = errors.New("it does not relay now, or its agent is too old for that")
			}
			if redirect == "" || redirect == addr || relay {
				errs = append(errs, fmt.Errorf("%s: %w", path, err))
				if isRefusal(err) {
					refusals++
				}
				break
			}
			addr = redirect
			path = addrs[at] + ", which leads to " + message.Shorten(addr)
		}
	}
	if len(errs) == 0 {
		errs = append(errs, errors.New("the parents redirect to each other"))
	}
	// Sorted, so that the same errors give the same text and are not logged again.
	slices.SortFunc(errs, func(x, y error) int { return strings.Compare(x.Error(), y.Error()) })
	return attempt{refused: refusals == len(errs), next: (first + 1) % len(addrs), err: errors.Join(errs...)}
}

// session attaches to one address and serves the stream until it ends.
func (a *attachClient) session(ctx context.Context, addr string,
	fallback, relay bool) (attached bool, redirect string, err error) {
	n := a.l.n
	h := newLiveStream(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer h.cancel(nil)
	answer := time.AfterFunc(a.answerTimeout, func() { h.cancel(fmt.Errorf("%w: no answer", errSilent)) })
	defer answer.Stop()
	why := func(err error) error {
		if cause := context.Cause(h.ctx); cause != nil {
			return cause
		}
		return fromStream(err)
	}
	conn, err := n.cfg.Dial(h.ctx, addr)
	if err != nil {
		return false, "", why(err)
	}
	hello := a.hello()
	hello.Relay = relay
	plain, conn := conn, deflate.Conn(conn)
	stream, resp, err := greet(h.ctx, conn, hello)
	if status.Code(err) == codes.Unimplemented { // an older agent lacks the compressor
		conn = plain
		stream, resp, err = greet(h.ctx, conn, hello)
	}
	if err != nil {
		return false, "", why(err)
	}
	if r := resp.GetRedirect(); r != nil {
		return false, r.GetFabricAddress(), fmt.Errorf("group %q has no root now",
			message.Shorten(r.GetGroup()))
	}
	welcome := resp.GetWelcome()
	if err := a.checkWelcome(stream, welcome); err != nil {
		return false, "", err
	}
	answer.Stop()
	if err := a.checkSuccessor(h.ctx, welcome); err != nil {
		return errors.Is(err, errAgain), "", err
	}
	h.call = stream.Context()
	h.touch()
	defer a.noteHeard(h, welcome, addr)
	routes := a.newRoutes(welcome, addr, fallback)
	a.welcomed(welcome, addr, fallback)
	wg.Go(func() { routes.run(h.ctx) })
	wg.Go(func() { h.watch(n.cfg.Timeouts.Silence) })
	wg.Go(func() { a.watchDemand(h, hello) })
	wg.Go(func() { a.keepTunnel(h, addr, hello.GetStream()) })
	wg.Go(func() { a.watchAccepted(h, hello.GetAccepted()) })
	wg.Go(func() { a.acceptIfEmpty(h.ctx, welcome) })
	if grouppath.Parent(welcome.GetGroup()) == "" && !fallback {
		wg.Go(func() { a.watchHeadquarters(h, welcome, addr) })
	}
	report := sync.OnceFunc(func() {
		wg.Go(func() {
			if err := a.sendUpdates(h.ctx, stream); !errors.Is(err, io.EOF) { // Recv returns the reason
				h.cancel(err)
			}
		})
	})
	if hello.GetPosition().GetEpoch() != "" { // the first heartbeat may change what a new group subscribes to
		report()
	}
	if fallback {
		wg.Go(func() { a.watchForParent(h) })
	} else {
		wg.Go(func() { a.watchForNextLeader(h, routes, welcome.GetSite()) })
	}
	if err := a.remind(h, conn, welcome); err != nil {
		return true, "", why(err)
	}
	if !welcome.GetForeignEpoch() { // the records of another history replace none of this one
		wg.Go(func() { a.keepSigned(h, conn) })
	}
	return true, "", why(a.receive(h, stream, welcome, routes, hello, report))
}

// noteHeard remembers the last message of a stream that has ended, if that came from the group's own headquarters.
func (a *attachClient) noteHeard(h *liveStream, w *treev1.Welcome, addr string) {
	if grouppath.Parent(w.GetGroup()) == "" && isFollowed(w) {
		a.heard.Store(&contact{addr, *h.lastReceived.Load()})
	}
}

// newRoutes returns the routes to the parent that has sent a welcome.
func (a *attachClient) newRoutes(w *treev1.Welcome, addr string, fallback bool) *parentRoutes {
	cfg := &a.l.n.cfg
	routes := &parentRoutes{
		a:          a,
		group:      w.GetGroup(),
		gate:       Peer{Site: gateOf(w), Addr: addr},
		role:       known.Parent,
		configured: cfg.Parents,
		unfollowed: !isFollowed(w) && a.isOtherHeadquarters(w),
	}
	if fallback {
		routes.role = known.Fallback
		routes.configured = cfg.FallbackParents
	}
	routes.setMembers(w.GetParents())
	routes.publish(w.GetParents().GetMembers(), nil) // before the first record needs a source
	return routes
}

// isFollowed reports whether a child takes the records of the parent that has sent a welcome.
func isFollowed(w *treev1.Welcome) bool {
	return !w.GetForeignEpoch() && w.GetPosition().GetEpoch() != ""
}

// greet opens a stream, and returns it with the answer to a hello.
func greet(ctx context.Context, conn grpc.ClientConnInterface, hello *treev1.Hello) (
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

func (a *attachClient) hello() *treev1.Hello {
	n := a.l.n
	snap := n.Catalog()
	hello := &treev1.Hello{
		Group:         n.cfg.Group,
		Site:          n.cfg.Site,
		Version:       n.cfg.Version,
		Labels:        snap.Settings().GetLabels(),
		Position:      snap.Reached(),
		Demand:        n.demand(),
		Accepted:      snap.Accepted(),
		Progress:      snap.Progress(),
		Stream:        randomID(),
		FabricAddress: n.cfg.FabricAdvertise,
		Cloned:        a.clonedReason(),
		Rests:         true,
		Holding:       snap.Holding(),
		Partial:       n.wantedPartial(snap),
	}
	if c := a.heard.Load(); c != nil {
		hello.HeardHeadquarters = durationpb.New(time.Since(c.at))
		hello.HeadquartersAddress = c.addr
	}
	if hello.Partial != nil {
		hello.Refs = n.refsToReport(snap, hello.Demand)
	}
	return hello
}

func (a *attachClient) checkWelcome(stream attachClientStream, w *treev1.Welcome) error {
	switch {
	case w == nil:
		return message.Errorf("the first answer is neither a welcome nor a redirect")
	case !grouppath.Below(a.l.n.cfg.Group, w.GetGroup()):
		return refused("group %.80q is not above %s: correct fabric.parents", w.GetGroup(), a.l.n.cfg.Group)
	case !message.ValidText(w.GetGroup(), w.GetSite(), w.GetRelay()):
		return message.Errorf("malformed welcome")
	}
	if err := a.l.n.cfg.AuthorizePeer(stream.Context(), w.GetGroup(), gateOf(w)); err != nil {
		return refused("parent: %v", err)
	}
	return checkParents(w.GetParents())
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

// gateOf returns the site from which a welcome has arrived: the parent's root, or a member that relays.
func gateOf(w *treev1.Welcome) string { return cmp.Or(w.GetRelay(), w.GetSite()) }

func (a *attachClient) welcomed(w *treev1.Welcome, addr string, fallback bool) {
	a.l.n.metrics.attachments.Inc()
	a.l.n.log.Info("attached to a parent", "parent", w.GetGroup(), "peer", w.GetSite(), "address", addr,
		"fallback", fallback)
	a.heartbeat.Store(0)
	a.pause.Store(0)
	a.head.Store(w.GetPosition().GetRevision()) // replaces what an earlier parent reported
	a.set(func() {
		a.group = w.GetGroup()
		a.state = ""
		a.reason = ""
		a.whyDetached = ""
		a.foreignEpoch = ""
		a.detached = time.Time{}
		a.attached = a.l.n.cfg.Env.Now()
		a.cutOff = nil
		a.unpublished = nil
		a.offered = offeredCatalog{ancestors: w.GetAncestors()}
		switch {
		case w.GetRecovering():
			a.foreignEpoch = w.GetPosition().GetEpoch()
			a.setEpochProblem("the restore of headquarters is not finished", "run this there: fanoutctl restore --finish")
		case w.GetForeignEpoch():
			a.foreignEpoch = w.GetPosition().GetEpoch()
			a.setEpochProblem(a.l.n.describeForeignEpoch(a.group, a.foreignEpoch))
		case fallback:
			a.state = string(states.Degraded)
			a.reason = "attached to the fallback parent " + w.GetGroup() + ": no parent answers"
		}
	})
	a.notifyParent(w.GetGroup(), w.GetSite(), fallback, "")
}

// sendUpdates sends acknowledgements and health to the parent: after changes, and to show that it is alive.
func (a *attachClient) sendUpdates(ctx context.Context, stream attachClientStream) error {
	t := a.l.n.cfg.Timeouts
	acked, stopAcked := a.acked.Watch()
	defer stopAcked()
	changed, stopChanged := a.l.table.Changed.Watch()
	defer stopChanged()
	tick := time.NewTicker(t.Stream)
	defer tick.Stop()
	var c health.Cursor
	acks := acknowledger{a: a}
	for {
		if ack := acks.next(); ack != nil {
			if err := stream.Send(&treev1.AttachRequest{Kind: &treev1.AttachRequest_Ack{Ack: ack}}); err != nil {
				return err
			}
		}
		for more := true; more; {
			var u *treev1.HealthUpdate
			u, more = a.l.table.Diff(&c)
			if u != nil {
				if err := stream.Send(&treev1.AttachRequest{
					Kind: &treev1.AttachRequest_Health{Health: u}}); err != nil {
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
		if !pause(ctx, t.Settle) {
			return context.Cause(ctx)
		}
	}
}

// watchDemand ends the stream when the demand of this group and those below it has changed for some time. The
// next stream asks for the new one.
func (a *attachClient) watchDemand(h *liveStream, asked *treev1.Hello) {
	n := a.l.n
	changed, stop := n.fsm.changed.Watch()
	defer stop()
	for {
		if now, partial := n.demand(), n.wantedPartial(n.Catalog()); !proto.Equal(now, asked.GetDemand()) ||
			!proto.Equal(partial, asked.GetPartial()) {
			if !pause(h.ctx, n.cfg.Timeouts.Demand) {
				return
			}
			if proto.Equal(now, n.demand()) {
				h.cancel(fmt.Errorf("%w: the group's demand changed", errAgain))
				return
			}
			continue
		}
		select {
		case <-h.ctx.Done():
			return
		case <-changed:
		}
	}
}

// watchAccepted ends the stream when an operator accepts an epoch, as the next stream reports it to the
// parent. When that epoch arrives, no new stream is needed.
func (a *attachClient) watchAccepted(h *liveStream, sent string) {
	n := a.l.n
	changed, stop := n.fsm.changed.Watch()
	defer stop()
	for {
		if now := n.Catalog().Accepted(); now != "" && now != sent {
			h.cancel(fmt.Errorf("%w: epoch %s was accepted", errAgain, now))
			return
		}
		select {
		case <-h.ctx.Done():
			return
		case <-changed:
		}
	}
}
