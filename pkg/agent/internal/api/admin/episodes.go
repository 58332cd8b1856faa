package admin

import (
	"context"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/guard"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
)

// Episodes returns the history of problems. An episode is a period in which one problem existed. The leader
// answers the call. While the group has no leader, this member answers with the episodes that it has stored.
func (s *EventHandlers) Episodes(ctx context.Context, req *adminv1.EpisodesRequest) (*adminv1.EpisodesResponse, error) {
	actor, err := s.actor(ctx)
	if err != nil {
		return nil, err
	}

	resp, err := route.AtLeader(ctx, s.Router, actor, route.Explain, req, adminv1.AdminServiceClient.Episodes,
		func(ctx context.Context) (*adminv1.EpisodesResponse, error) { return s.listEpisodes(ctx, req) })

	// Without a leader, answer from the stored episodes, but only after this member has read its raft log.
	// Before that, they are out of date.
	if route.IsNoLeader(err) && !peers.Forwarded(ctx) && s.Node.LogRead() {
		return s.listEpisodes(ctx, req)
	}
	return resp, err
}

// listEpisodes returns the episodes in the requested period that concern the requested site or group, and that
// the caller may view. A request for a group includes the groups below it.
func (s *EventHandlers) listEpisodes(ctx context.Context, req *adminv1.EpisodesRequest) (*adminv1.EpisodesResponse, error) {
	checkAccess := func(group string) error {
		return guard.Allow(ctx, access.Action{Verb: access.View, Group: group})
	}

	group := s.Config.Group
	site := ""
	if req.GetOf() != "" {
		// Access is checked before a wrong name is reported. If the name is unknown, group is empty.
		var nameErr error
		group, site, nameErr = s.Overview.FindPlace(req.GetOf())
		if err := checkAccess(group); err != nil {
			return nil, err
		}
		if nameErr != nil {
			return nil, nameErr
		}
	}

	since := req.GetSince().AsTime()
	if req.GetLast() != nil {
		since = s.Env.Now().Add(-req.GetLast().AsDuration())
	}
	resp := s.Recorder.Since(since)
	resp.Group = group

	// The group is empty if the request names something else, such as a ref, which has no episodes.
	if group == "" {
		resp.Episodes = nil
		resp.GroupRecordedSince = nil
		return resp, nil
	}

	// A request for a site includes the episodes of its group as a whole, but not those of the other members.
	resp.Episodes = slices.DeleteFunc(resp.GetEpisodes(), func(e *catalogv1.Episode) bool {
		ofOtherMember := e.GetGroup() == group && e.GetSite() != "" && e.GetSite() != site
		return site != "" && ofOtherMember
	})
	LimitHistory(resp, func(g string) bool {
		isBelow := site == "" && grouppath.Below(g, group)
		isRequested := g == group || isBelow
		return isRequested && checkAccess(g) == nil
	})
	return resp, nil
}

// LimitHistory reduces a response to the groups for which isWanted returns true. It keeps an episode that
// occurred in a wanted group, affected a wanted group, or marks a gap in the recording. It also removes the
// unwanted groups from each episode's list of affected groups.
func LimitHistory(resp *adminv1.EpisodesResponse, isWanted func(group string) bool) {
	var kept []*catalogv1.Episode
	for _, e := range resp.GetEpisodes() {
		if len(e.GetAffected()) > 0 {
			e = proto.CloneOf(e)
			e.Affected = slices.DeleteFunc(e.GetAffected(), func(g string) bool { return !isWanted(g) })
		}
		if isWanted(e.GetGroup()) || len(e.GetAffected()) > 0 || e.GetCause() == cause.NotRecorded {
			kept = append(kept, e)
		}
	}

	resp.Episodes = kept
	maps.DeleteFunc(resp.GetGroupRecordedSince(), func(g string, _ *timestamppb.Timestamp) bool { return !isWanted(g) })
}
