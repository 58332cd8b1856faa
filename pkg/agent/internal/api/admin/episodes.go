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

// Episodes implements adminv1.AdminServiceServer. Without a root, this member answers with what it has stored.
func (s *EventHandlers) Episodes(ctx context.Context, req *adminv1.EpisodesRequest) (*adminv1.EpisodesResponse, error) {
	actor, err := s.actor(ctx)
	if err != nil {
		return nil, err
	}
	r, err := route.AtLeader(ctx, s.Router, actor, route.Explain, req, adminv1.AdminServiceClient.Episodes,
		func(ctx context.Context) (*adminv1.EpisodesResponse, error) { return s.episodes(ctx, req) })
	if route.WithoutLeader(err) && !peers.Forwarded(ctx) && s.Node.LogRead() {
		return s.episodes(ctx, req)
	}
	return r, err
}

func (s *EventHandlers) episodes(ctx context.Context, req *adminv1.EpisodesRequest) (*adminv1.EpisodesResponse, error) {
	allow := func(group string) error { return guard.Allow(ctx, access.Action{Verb: access.View, Group: group}) }
	group := s.Config.Group
	site := ""
	if req.GetOf() != "" {
		var unclear error
		group, site, unclear = s.Overview.FindPlace(req.GetOf())
		if err := allow(group); err != nil {
			return nil, err
		}
		if unclear != nil {
			return nil, unclear
		}
	}
	since := req.GetSince().AsTime()
	if req.GetLast() != nil {
		since = s.Env.Now().Add(-req.GetLast().AsDuration())
	}
	r := s.Recorder.Since(since)
	r.Group = group
	if group == "" {
		r.Episodes = nil
		r.GroupRecordedSince = nil
		return r, nil
	}
	r.Episodes = slices.DeleteFunc(r.GetEpisodes(), func(e *catalogv1.Episode) bool {
		ofOtherMember := e.GetGroup() == group && e.GetSite() != "" && e.GetSite() != site
		return site != "" && ofOtherMember
	})
	LimitHistory(r, func(g string) bool {
		named := g == group || site == "" && grouppath.Below(g, group)
		return named && allow(g) == nil
	})
	return r, nil
}

// LimitHistory leaves in an answer only the episodes that some groups had or suffered from, and no other group as affected.
func LimitHistory(r *adminv1.EpisodesResponse, wanted func(group string) bool) {
	var kept []*catalogv1.Episode
	for _, e := range r.GetEpisodes() {
		if len(e.GetAffected()) > 0 {
			e = proto.CloneOf(e)
			e.Affected = slices.DeleteFunc(e.GetAffected(), func(g string) bool { return !wanted(g) })
		}
		if wanted(e.GetGroup()) || len(e.GetAffected()) > 0 || e.GetCause() == cause.NotRecorded {
			kept = append(kept, e)
		}
	}
	r.Episodes = kept
	maps.DeleteFunc(r.GetGroupRecordedSince(), func(g string, _ *timestamppb.Timestamp) bool { return !wanted(g) })
}
