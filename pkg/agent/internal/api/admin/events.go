package admin

import (
	"context"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/observe/episodes"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/guard"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/telemetry"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/view"
)

// EventHandlers implement the calls that return the events of this agent and of others, and the history of
// problems.
type EventHandlers struct {
	*Base
	Recorder *episodes.Recorder
}

const (
	// eventsTimeout limits the request for the past events of other agents. Each tier of the tree gets a
	// little less time than the tier above it.
	eventsTimeout = 8 * time.Second
	// retryInterval is the pause before a source of events is asked again after its stream has ended.
	retryInterval = 2 * time.Second
	// notAskedRepeatInterval is the minimum time between two reports of the same unreachable source. A source
	// that is followed is asked twice, first for its past events and then for new ones, and should be reported
	// only once.
	notAskedRepeatInterval = 2 * eventsTimeout
)

// Events streams recent events and, if the request asks to follow, new ones as they happen. The request's
// field Of names the subject: a group, a site or a ref. Without a subject, or with the field Here, it returns
// only the events of this agent. Otherwise the leader collects the events from all agents that may have some
// about the subject.
func (s *EventHandlers) Events(
	req *adminv1.EventsRequest, stream grpc.ServerStreamingServer[adminv1.EventsResponse],
) error {
	ctx := stream.Context()
	actor, err := s.actor(ctx)
	if err != nil {
		return err
	}

	// s.Tunnel means that the call comes from a group above. Those groups may read only the events about a
	// subject that they name.
	if s.Tunnel && req.GetOf() == "" {
		return status.Error(codes.InvalidArgument, "the request names no group, site or ref")
	}
	if req.GetOf() == "" || req.GetHere() {
		// With Here, the field Of is taken as a ref.
		onlyRef := req.GetOf()
		return sendOwnEvents(ctx, s.Base.Events, req.GetFollow(), onlyRef, stream.Send)
	}

	return route.StreamAtLeader(s.Router, actor, route.Ask, req, stream, adminv1.AdminServiceClient.Events,
		func() error { return s.sendSubjectEvents(ctx, req, actor, stream.Send) })
}

// sendSubjectEvents runs at the leader, and sends the events about the subject of a request.
func (s *EventHandlers) sendSubjectEvents(
	ctx context.Context, req *adminv1.EventsRequest, actor string, send sendEvent,
) error {
	subj, err := s.findSubjectOrFutureRef(ctx, req, send)
	if err != nil {
		return err
	}
	if err := subj.checkAccess(ctx, s.Node.Health()); err != nil {
		return err
	}

	query := newEventQuery(s.Base, subj, guard.RegionOf(ctx))
	return query.run(peers.OnBehalf(ctx, actor), req.GetFollow(), send)
}

// findSubjectOrFutureRef returns the subject of a request. A user may follow a ref that is not in the catalog
// yet. Such a ref is returned, too, and the user gets a notice in place of an error.
func (s *EventHandlers) findSubjectOrFutureRef(
	ctx context.Context, req *adminv1.EventsRequest, send sendEvent,
) (subject, error) {
	known, err := findSubject(ctx, s.Overview, s.Node.Health(), req.GetOf())
	if status.Code(err) != codes.NotFound {
		return known, err
	}
	ref, followsRef := followedRef(req)
	if !followsRef {
		return subject{}, err
	}

	// The notice reveals that the catalog lacks the ref, so check the access before it is sent.
	future := subject{kind: kindRef, name: ref.String()}
	if err := future.checkAccess(ctx, s.Node.Health()); err != nil {
		return subject{}, err
	}
	if s.Tunnel {
		return future, nil // The call comes from a group above, whose leader sends the notice.
	}
	return future, send(s.unknownRefEvent(ctx, ref))
}

// unknownRefEvent returns the notice that a followed ref is not in the catalog yet. It suggests similar refs
// only to a caller who may view everything.
func (s *EventHandlers) unknownRefEvent(ctx context.Context, ref catalog.Ref) *adminv1.EventsResponse {
	ev := &adminv1.EventsResponse{
		Time:   timestamppb.New(s.Env.Now()),
		First:  timestamppb.New(s.Env.Now()),
		Type:   "Normal",
		Reason: view.NotKnown,
		Site:   s.Config.Site,
		Ref:    ref.String(),
		Count:  1,
	}

	ev.Message = "it is not in the catalog yet; its events are shown when they come"
	mayViewEverything := guard.RegionOf(ctx) == nil // No region restricts the caller.
	if mayViewEverything {
		ev.Message += s.Overview.SimilarRefsHint(ref)
	}
	return ev
}

// followedRef returns the ref that a request wants to follow, and whether there is one. The ref need not exist
// yet. But it must have an explicit tag, because otherwise any word would be accepted as a ref.
func followedRef(req *adminv1.EventsRequest) (catalog.Ref, bool) {
	name := strings.TrimPrefix(req.GetOf(), kindRef+"/")
	if !req.GetFollow() || !strings.Contains(name, ":") {
		return catalog.Ref{}, false
	}
	ref, err := overview.ParseRef(name)
	return ref, err == nil
}

// noRef is the ref of an event that is not about a single ref.
const noRef = ""

// sendEvent is a function that sends one event to the caller.
type sendEvent = func(*adminv1.EventsResponse) error

// sendOwnEvents sends the events in this agent's log. If ref is not empty, it sends only the events about that
// ref. If follow is true, it continues with new events until ctx ends.
func sendOwnEvents(ctx context.Context, log *telemetry.Events, follow bool, ref string, send sendEvent) error {
	var position uint64
	for {
		list, next, wake := log.Since(position)
		for _, ev := range list {
			if ref != "" && !telemetry.Concerns(ev, ref) {
				continue
			}
			if err := send(ev); err != nil {
				return err
			}
		}
		position = next

		if !follow {
			return nil
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-wake:
		}
	}
}
