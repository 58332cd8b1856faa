package peers

import (
	"context"
	"strings"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc/stats"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// These are the kinds of links, which are the values of the metric's label "link".
const (
	LinkParent = "parent"
	LinkChild  = "child"
	LinkMember = "fellow"
	linkUser   = "person"
)

// Links counts the bytes of gRPC messages on the wire, by link, direction and lane. The lane is the kind of
// traffic: "content", "manifests", or "control" for everything else. Links counts neither the overhead of TLS
// nor the connections of raft, which stay within the group.
type Links struct{ Bytes *prometheus.CounterVec }

// NewLinks returns a Links with a new counter.
func NewLinks() *Links {
	return &Links{prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "fanout_link_bytes_total",
		Help: "Bytes of gRPC messages by link (parent, child, fellow, person), direction (in, out) and lane " +
			"(content, manifests, control).",
	}, []string{"link", "direction", "lane"})}
}

// Through returns the handler that counts the messages which pass through one connection or server. ownGroup
// is the group of this site. linkKind returns the kind of the link. If linkKind is nil, the kind is derived
// from the method and the request of each call.
func (l *Links) Through(ownGroup string, linkKind func() string) stats.Handler {
	return &linkStats{links: l, ownGroup: ownGroup, linkKind: linkKind}
}

// linkStats implements stats.Handler. Links.Through describes its fields.
type linkStats struct {
	links    *Links
	ownGroup string
	linkKind func() string
}

// linkCall holds the labels under which the messages of one call are counted.
type linkCall struct {
	// link is the kind of the link. If TagRPC can't determine the kind, link is empty until the first request
	// arrives.
	link string
	lane string
	// isTunnel is set if the call carries a tunnel, through which a parent group calls its child. Its messages
	// are not counted, because the gRPC connection inside the tunnel counts them.
	isTunnel bool
}

// linkKey is the context key of a *linkCall.
type linkKey struct{}

func (s *linkStats) TagConn(ctx context.Context, _ *stats.ConnTagInfo) context.Context { return ctx }
func (s *linkStats) HandleConn(context.Context, stats.ConnStats)                       {}

// TagRPC implements stats.Handler. It determines the labels of a call from its method.
func (s *linkStats) TagRPC(ctx context.Context, info *stats.RPCTagInfo) context.Context {
	call := &linkCall{lane: "control"}
	service, method, _ := strings.Cut(strings.TrimPrefix(info.FullMethodName, "/"), "/")
	switch {
	case service == "fanout.transfer.v1.TransferService" && method == "Fetch":
		call.lane = "content"
	case service == "fanout.transfer.v1.TransferService" && method == "Manifests":
		call.lane = "manifests"
	case service == "fanout.tree.v1.TreeService" && method == "Tunnel":
		call.isTunnel = true
	}

	switch {
	case s.linkKind != nil:
		call.link = s.linkKind()
	case method == "Attach":
		call.link = LinkChild // Only a child group attaches.
	case method == "Follow", method == "Propose":
		call.link = LinkMember // A member calls these methods at its leader.
	}

	return context.WithValue(ctx, linkKey{}, call)
}

// HandleRPC implements stats.Handler. It counts the bytes of each message.
func (s *linkStats) HandleRPC(ctx context.Context, e stats.RPCStats) {
	call, ok := ctx.Value(linkKey{}).(*linkCall)
	if !ok || call.isTunnel {
		return
	}

	switch e := e.(type) {
	case *stats.InPayload:
		if call.link == "" {
			call.link = s.linkOf(e.Payload)
		}
		s.links.Bytes.WithLabelValues(call.link, "in", call.lane).Add(float64(e.WireLength))
	case *stats.OutPayload:
		s.links.Bytes.WithLabelValues(call.link, "out", call.lane).Add(float64(e.WireLength))
	}
}

// linkOf returns the kind of link on which a request has arrived at a server.
func (s *linkStats) linkOf(request any) string {
	switch r := request.(type) {
	case interface{ GetCaller() *transferv1.Caller }:
		// A request for content names its caller, which is a site of this group or of one below it.
		if r.GetCaller().GetGroup() != s.ownGroup {
			return LinkChild
		}
		return LinkMember
	case *treev1.IdentifyRequest:
		return LinkMember
	}
	return linkUser
}
