package tree

import (
	"context"
	"fmt"
	"log/slog"
	"sync"

	"google.golang.org/grpc"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree/internal/health"
	"github.com/fanout-io/fanout/pkg/tree/internal/message"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

type attachServerStream = grpc.BidiStreamingServer[treev1.AttachRequest, treev1.AttachResponse]

// child is a group that is attached to this one.
type child struct {
	claimant // its root
	group    string
	id       string // of the stream; "" with an older agent
	known    bool   // the site is known as one of the group's
	demand   *catalogv1.Scope
	src      *health.Source
	stream   *liveStream
	// The rest is guarded by leadership.mu.
	tunnel    *tunnel  // to the child's root; nil if there is none
	rivals    []*rival // earlier streams of the group, the newest first
	confirmed uint64   // the number of the last heartbeat that it has confirmed
	below     uint32   // how many groups are attached to it
}

// Attach implements the tree service.
func (s *service) Attach(stream attachServerStream) error {
	n := s.n
	l := n.leadership.Load()
	if l == nil {
		return n.relayAttach(stream)
	}
	return n.serveStream(l, stream.Context(), n.cfg.Timeouts.Silence,
		func(h *liveStream) error { return l.serveChild(h, stream) })
}

func (l *leadership) serveChild(h *liveStream, stream attachServerStream) (err error) {
	req, err := stream.Recv()
	if err != nil {
		return err
	}
	hello := req.GetHello()
	if err := l.checkHello(h.ctx, hello); err != nil {
		return err
	}
	if _, err := l.recognize(hello.GetGroup(), hello.GetSite()); err != nil {
		return err // before anything is stored
	}
	if err := l.admit(h.ctx, hello); err != nil {
		return err
	}
	if err := l.yieldIfChildHeardFormer(h.ctx, hello); err != nil {
		return err
	}
	c, err := l.addChild(hello, h)
	if err != nil {
		return err
	}
	defer func() { l.removeChild(c, context.Cause(h.ctx)) }()
	l.n.log.Info("a group attached", "child", c.group, "peer", hello.GetSite(),
		"revision", hello.GetPosition().GetRevision())
	defer l.superviseNewcomer(c)()
	l.inheritClone(hello)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer func() { h.cancel(err) }() // with the cause, which the child receives and the log shows
	s := newChildSender(l, stream, hello, c.src)
	wg.Go(func() { h.cancel(s.run(h.ctx)) })
	for {
		h.touch()
		l.table.NoteContact(c.src)
		if req, err = stream.Recv(); err != nil {
			return err
		}
		if s.welcomedFirstFollower.Swap(false) { // it answers, so it has not refused the welcome
			if err := l.stopAwaiting(h.ctx); err != nil {
				return err
			}
		}
		switch k := req.GetKind().(type) {
		case *treev1.AttachRequest_Ack:
			l.noteAck(c, k.Ack)
		case *treev1.AttachRequest_Health:
			if !l.isNewest(c) {
				continue
			}
			ignored, err := l.table.Merge(c.src, k.Health)
			if err != nil {
				return err
			}
			if ignored > 0 {
				l.n.log.Debug("ignored health that a group may not report, or that a closer source reports",
					"child", c.group, "count", ignored)
			}
			for _, problem := range l.table.Notes(c.src) {
				l.n.log.Warn("a part of a group's health is ignored", "child", c.group, "reason", problem)
			}
			l.noteSites(c, k.Health)
		default:
			return message.Errorf("%T after the hello", k)
		}
	}
}

func (l *leadership) checkHello(ctx context.Context, h *treev1.Hello) error {
	switch {
	case h == nil:
		return message.Errorf("the first message is not a hello")
	case !message.ValidText(h.GetGroup(), h.GetSite(), h.GetVersion(), h.GetPosition().GetEpoch(),
		h.GetPosition().GetScope(), h.GetAccepted(), h.GetStream(), h.GetFabricAddress(), h.GetHeadquartersAddress()) ||
		len(h.GetPosition().GetSum()) > 64:
		return message.Errorf("malformed hello")
	case h.GetSite() == "":
		return message.Errorf("a hello without a site")
	case !grouppath.Below(h.GetGroup(), l.n.cfg.Group):
		return refused("group %q is not below %s: check group and fabric.parents", h.GetGroup(), l.n.cfg.Group)
	}
	if err := catalog.ValidateScope(h.GetDemand()); err != nil {
		return message.Errorf("demand of %s: %v", h.GetGroup(), err)
	}
	if err := checkHeld(h); err != nil {
		return err
	}
	return l.n.authorizeChild(ctx, h.GetGroup(), h.GetSite())
}

func (l *leadership) addChild(hello *treev1.Hello, h *liveStream) (*child, error) {
	group := hello.GetGroup()
	site := hello.GetSite()
	known, err := l.recognize(group, site)
	if err != nil {
		return nil, err
	}
	c := &child{
		claimant: claimant{site: site, addr: hello.GetFabricAddress(), from: callerHost(h.ctx)},
		group:    group,
		id:       hello.GetStream(),
		known:    known,
		demand:   hello.GetDemand(),
		src:      l.table.JoinChild(group, site, known),
		stream:   h,
	}
	l.mu.Lock()
	old := l.children[group]
	if old != nil && old.known && !known { // it has attached just now
		l.mu.Unlock()
		return nil, refuseNewcomer(group, site, old.site)
	}
	l.children[group] = c
	if old != nil {
		l.replaceChild(old, c)
	}
	l.n.metrics.children.Set(float64(len(l.children)))
	l.mu.Unlock()
	if old != nil {
		l.table.Leave(old.src, "no contact with the root of "+group)
	}
	return c, nil
}

// isNewest reports whether a stream is the one that speaks for its group.
func (l *leadership) isNewest(c *child) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.children[c.group] == c
}

// removeChild ends the attachment of a child whose stream has ended.
func (l *leadership) removeChild(c *child, cause error) {
	l.mu.Lock()
	var above []*child
	newest := l.children[c.group] == c
	l.dropRival(c)
	if newest {
		delete(l.children, c.group)
		for _, other := range l.children {
			if grouppath.Below(c.group, other.group) {
				above = append(above, other)
			}
		}
	}
	l.n.metrics.children.Set(float64(len(l.children)))
	l.mu.Unlock()
	reason := "no contact with the root of " + c.group
	level := slog.LevelInfo
	if !newest {
		level = slog.LevelDebug // the group is still attached
	} else if isRefusal(cause) {
		reason = fmt.Sprintf("%s; this root closed its stream: %s", reason, wording.Of(cause))
		level = slog.LevelWarn
	}
	l.table.Leave(c.src, message.Shorten(reason))
	for _, other := range above {
		// While the child was attached here, reports of the group between about it were ignored. With a new
		// stream that group reports everything again.
		other.stream.cancel(fmt.Errorf("%w: %s must be reported again", errAgain, c.group))
	}
	l.n.log.Log(l.ctx, level, "a group is no longer attached", "child", c.group, "error", cause)
	l.wake.Notify()
}
