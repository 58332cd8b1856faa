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
// the caller may view.
func (s *EventHandlers) listEpisodes(ctx context.Context, req *adminv1.EpisodesRequest) (*adminv1.EpisodesResponse, error) {
	group, site, err := s.findViewablePlace(ctx, req.GetOf())
	if err != nil {
		return nil, err
	}

	since := req.GetSince().AsTime()
	if req.GetLast() != nil {
		since = s.Env.Now().Add(-req.GetLast().AsDuration())
	}
	resp := s.Recorder.Since(since)
	resp.Group = group

	switch {
	case group == "":
		// The request names something else, such as a ref, which has no episodes.
		resp.Episodes = nil
		resp.GroupRecordedSince = nil
	case site != "":
		// A site has its own episodes and those of its group as a whole, but not those of the other members.
		resp.Episodes = slices.DeleteFunc(resp.GetEpisodes(), func(e *catalogv1.Episode) bool {
			return e.GetGroup() == group && e.GetSite() != "" && e.GetSite() != site
		})
		LimitHistory(resp, func(g string) bool { return g == group && checkMayViewGroup(ctx, g) == nil })
	default:
		// A group includes the groups below it.
		LimitHistory(resp, func(g string) bool { return grouppath.Within(g, group) && checkMayViewGroup(ctx, g) == nil })
	}
	return resp, nil
}

// findViewablePlace returns the group with the given name or, if that is the name of a site, the site and its
// group. An empty name means this agent's group. Both results are empty if no group or site has the name. It
// fails if the caller may not view the named group.
func (s *EventHandlers) findViewablePlace(ctx context.Context, name string) (group, site string, err error) {
	if name == "" {
		return s.Config.Group, "", nil
	}

	group, site, nameErr := s.Overview.FindPlace(name)
	// Check the access first, because the error about an ambiguous name lists groups.
	if err := checkMayViewGroup(ctx, group); err != nil {
		return "", "", err
	}
	return group, site, nameErr
}

// checkMayViewGroup returns an error unless the caller may view a group.
func checkMayViewGroup(ctx context.Context, group string) error {
	return guard.Allow(ctx, access.Action{Verb: access.View, Group: group})
}

// LimitHistory reduces a response to the groups for which isWanted returns true. It keeps an episode that
// occurred in a wanted group, affected a wanted group, or marks a gap in the recording. It also removes the
// unwanted groups from each episode's list of affected groups.
func LimitHistory(resp *adminv1.EpisodesResponse, isWanted func(group string) bool) {
	var kept []*catalogv1.Episode
	for _, e := range resp.GetEpisodes() {
		if len(e.GetAffected()) > 0 {
			e = proto.CloneOf(e) // Leave the caller's episode unchanged.
			e.Affected = slices.DeleteFunc(e.GetAffected(), func(g string) bool { return !isWanted(g) })
		}
		affectsWantedGroup := len(e.GetAffected()) > 0
		isGap := e.GetCause() == cause.NotRecorded
		if isWanted(e.GetGroup()) || affectsWantedGroup || isGap {
			kept = append(kept, e)
		}
	}

	resp.Episodes = kept
	maps.DeleteFunc(resp.GetGroupRecordedSince(), func(g string, _ *timestamppb.Timestamp) bool { return !isWanted(g) })
}
