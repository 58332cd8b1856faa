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

// This file has the parent's side of the Attach stream. The leader of a child group opens the stream with a
// hello. This leader admits the child, and then reads its acknowledgements and its health. A childSender
// answers with a welcome, and sends the records and the heartbeats.
//
// A group may have several streams for a while, for example after an election. Only the reports of its newest
// stream count.

// maxPositionSumBytes limits the checksum in the position that a child reports.
const maxPositionSumBytes = 64

type attachServerStream = grpc.BidiStreamingServer[treev1.AttachRequest, treev1.AttachResponse]

// child is a group that is attached to this one with one stream.
type child struct {
	// claimant is the agent that has opened the stream, as the leader of the child group.
	claimant
	group string
	// streamID is the random ID in the hello. It is empty if the child has an older agent.
	streamID string
	// known is set if the agent's site is a known member of the child group. Otherwise the site is a newcomer,
	// which may report only on itself (see newcomer.go).
	known bool
	// demand has the repositories that the child and the groups below it subscribe to.
	demand *catalogv1.Scope
	// source identifies the reports of this stream in the health table.
	source *health.Source
	stream *liveStream

	// The fields below are guarded by leadership.mu.

	// tunnel carries this leader's calls to the child's leader. It is nil if there is no tunnel.
	tunnel *tunnel
	// rivals are the earlier streams of the same group that are still open, the newest first. They stay open
	// to find out whether a machine was cloned.
	rivals []*rival
	// confirmedHeartbeat is the number of the last heartbeat that the child has acknowledged.
	confirmedHeartbeat uint64
	// childCount is the number of groups that are attached to the child.
	childCount uint32
}

// Attach implements the tree service. The leader serves the child. Any other member redirects the child to the
// leader, or relays its stream.
func (s *service) Attach(stream attachServerStream) error {
	n := s.node
	l := n.leadership.Load()
	if l == nil {
		return n.relayAttach(stream)
	}
	return n.serveStream(l, stream.Context(), n.cfg.Timeouts.Silence,
		func(h *liveStream) error { return l.serveChild(h, stream) })
}

// serveChild serves the stream of one child group until it ends, and returns the reason.
func (l *leadership) serveChild(live *liveStream, stream attachServerStream) (err error) {
	req, err := stream.Recv()
	if err != nil {
		return err
	}

	hello := req.GetHello()
	if err := l.acceptHello(live.ctx, hello); err != nil {
		return err
	}

	child, err := l.addChild(hello, live)
	if err != nil {
		return err
	}
	defer func() { l.removeChild(child, context.Cause(live.ctx)) }()
	l.node.log.Info("a group attached", "child", child.group, "peer", hello.GetSite(),
		"revision", hello.GetPosition().GetRevision())
	stopSupervising := l.superviseNewcomer(child)
	defer stopSupervising()
	l.inheritClone(hello) // the hello repeats an earlier leader's report that the child's machine is cloned

	var wg sync.WaitGroup
	defer wg.Wait()
	// The stream ends with err as its cause, which the child receives and the log shows.
	defer func() { live.cancel(err) }()
	sender := newChildSender(l, stream, hello, child.source)
	wg.Go(func() { live.cancel(sender.run(live.ctx)) })
	return l.receiveFromChild(child, stream, sender)
}

// acceptHello returns an error if the sender of a hello may not attach. It stores the child's group in the catalog.
func (l *leadership) acceptHello(ctx context.Context, hello *treev1.Hello) error {
	if err := l.checkHello(ctx, hello); err != nil {
		return err
	}
	// A newcomer that may not attach is refused here, before anything is stored for it. addChild repeats this
	// check, and uses its result.
	if _, err := l.recognizeSite(hello.GetGroup(), hello.GetSite()); err != nil {
		return err
	}
	if err := l.admitChild(ctx, hello); err != nil {
		return err
	}
	// A restored headquarters gives way to the former headquarters if the child has heard from the former one.
	return l.yieldIfChildHeardFormer(ctx, hello)
}

// receiveFromChild processes the child's acknowledgements and health, and returns why the stream has ended.
func (l *leadership) receiveFromChild(child *child, stream attachServerStream, sender *childSender) error {
	live := child.stream
	for {
		live.touch()
		l.table.NoteContact(child.source)
		req, err := stream.Recv()
		if err != nil {
			return err
		}

		// The child answers, so it has not refused the welcome. A restored headquarters waits until a first
		// group follows it. If this child is that group, the wait is over.
		isFirstFollower := sender.welcomedFirstFollower.Swap(false)
		if isFirstFollower {
			if err := l.noteFirstFollower(live.ctx); err != nil {
				return err
			}
		}

		switch kind := req.GetKind().(type) {
		case *treev1.AttachRequest_Ack:
			l.noteAck(child, kind.Ack)
		case *treev1.AttachRequest_Health:
			if err := l.mergeChildHealth(child, kind.Health); err != nil {
				return err
			}
		default:
			return message.Errorf("%T after the hello", kind)
		}
	}
}

// mergeChildHealth adds a child's health update to the health table. It ignores the update if a newer stream
// of the same group has replaced this one.
func (l *leadership) mergeChildHealth(c *child, update *treev1.HealthUpdate) error {
	if !l.isNewest(c) {
		return nil
	}

	ignored, err := l.table.Merge(c.source, update)
	if err != nil {
		return err
	}
	if ignored > 0 {
		l.node.log.Debug("ignored health that a group may not report, or that a closer source reports",
			"child", c.group, "count", ignored)
	}
	for _, problem := range l.table.TakeWarnings(c.source) {
		l.node.log.Warn("a part of a group's health is ignored", "child", c.group, "reason", problem)
	}

	l.noteReportedSites(c, update)
	return nil
}

// checkHello returns an error if the hello is missing or malformed, or if its sender may not attach to this
// group.
func (l *leadership) checkHello(ctx context.Context, hello *treev1.Hello) error {
	if hello == nil {
		return message.Errorf("the first message is not a hello")
	}

	position := hello.GetPosition()
	hasValidText := message.ValidText(
		hello.GetGroup(), hello.GetSite(), hello.GetVersion(), position.GetEpoch(), position.GetScope(),
		hello.GetAccepted(), hello.GetStream(), hello.GetFabricAddress(), hello.GetHeadquartersAddress(),
	)
	switch {
	case !hasValidText || len(position.GetSum()) > maxPositionSumBytes:
		return message.Errorf("malformed hello")
	case hello.GetSite() == "":
		return message.Errorf("a hello without a site")
	case !grouppath.Below(hello.GetGroup(), l.node.cfg.Group):
		return refused("group %q is not below %s: check group and fabric.parents", hello.GetGroup(), l.node.cfg.Group)
	}

	if err := catalog.ValidateScope(hello.GetDemand()); err != nil {
		return message.Errorf("demand of %s: %v", hello.GetGroup(), err)
	}
	if err := checkReportedCatalog(hello); err != nil {
		return err
	}
	return l.node.authorizeChild(ctx, hello.GetGroup(), hello.GetSite())
}

// addChild registers a stream as the newest of its group, in the place of an earlier stream. It returns an
// error if the sender is a newcomer while a known site represents the group.
func (l *leadership) addChild(hello *treev1.Hello, live *liveStream) (*child, error) {
	group := hello.GetGroup()
	site := hello.GetSite()
	known, err := l.recognizeSite(group, site)
	if err != nil {
		return nil, err
	}

	added := &child{
		claimant: claimant{
			site:       site,
			addr:       hello.GetFabricAddress(),
			sourceHost: callerHost(live.ctx),
		},
		group:    group,
		streamID: hello.GetStream(),
		known:    known,
		demand:   hello.GetDemand(),
		source:   l.table.JoinChild(group, site, known),
		stream:   live,
	}

	l.mu.Lock()
	old := l.children[group]
	if old != nil && old.known && !known {
		// A known site has attached since the check above.
		l.mu.Unlock()
		return nil, refuseNewcomer(group, site, old.site)
	}
	l.children[group] = added
	if old != nil {
		l.replaceChild(old, added)
	}
	l.node.metrics.children.Set(float64(len(l.children)))
	l.mu.Unlock()

	if old != nil {
		l.table.Leave(old.source, "no contact with the root of "+group)
	}
	return added, nil
}

// isNewest reports whether a stream is the newest of its group. Only the reports of that stream count.
func (l *leadership) isNewest(c *child) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.children[c.group] == c
}

// describeDetachment returns the reason for the health table and the log level, for a stream of a child group
// that has ended with cause.
func describeDetachment(group string, wasNewest bool, cause error) (reason string, level slog.Level) {
	noContact := "no contact with the root of " + group
	if !wasNewest {
		return noContact, slog.LevelDebug // the group is still attached
	}
	if isRefusal(cause) {
		return fmt.Sprintf("%s; this root closed its stream: %s", noContact, wording.Of(cause)), slog.LevelWarn
	}
	return noContact, slog.LevelInfo
}

// childrenAbove returns the attached groups that lie between this group and the given one. For an attached group,
// there are any only if it bypasses its own parent, and uses this group as its fallback parent. The caller must
// hold l.mu.
func (l *leadership) childrenAbove(group string) (above []*child) {
	for _, c := range l.children {
		if grouppath.Below(group, c.group) {
			above = append(above, c)
		}
	}
	return above
}

// removeChild ends the attachment of a child whose stream has ended.
func (l *leadership) removeChild(removed *child, cause error) {
	var groupsInBetween []*child
	l.mu.Lock()
	isNewest := l.children[removed.group] == removed
	l.dropRival(removed)
	if isNewest {
		delete(l.children, removed.group)
		groupsInBetween = l.childrenAbove(removed.group)
	}
	l.node.metrics.children.Set(float64(len(l.children)))
	l.mu.Unlock()

	reason, level := describeDetachment(removed.group, isNewest, cause)
	l.table.Leave(removed.source, message.Shorten(reason))

	for _, other := range groupsInBetween {
		// End the stream of the group in between, so that it reports everything again on a new stream. While the child
		// was attached here, this leader ignored that group's reports about the child.
		other.stream.cancel(fmt.Errorf("%w: %s must be reported again", errAttachAgain, removed.group))
	}

	l.node.log.Log(l.ctx, level, "a group is no longer attached", "child", removed.group, "error", cause)
	l.wake.Notify()
}
