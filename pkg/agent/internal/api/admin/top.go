package admin

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/source"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/guard"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/store"
	"github.com/fanout-io/fanout/pkg/transfer"
	"github.com/fanout-io/fanout/pkg/tree"
)

const (
	// topTimeout bounds the time for collecting the transfers of all agents below. Each tier of the tree gets
	// a little less time than the tier above.
	topTimeout = 8 * time.Second
	// maxTransfersPerAgent and maxTransfersTotal bound the number of transfers in an answer.
	maxTransfersPerAgent = 100
	maxTransfersTotal    = 2000
)

// Top implements adminv1.AdminServiceServer. It lists the transfers of blobs that are in progress. The leader
// collects them from the members of its group, and from the leaders of the groups below. If there is no
// leader, the answer has only the transfers of this site.
func (s *StatusHandlers) Top(ctx context.Context, req *adminv1.TopRequest) (*adminv1.TopResponse, error) {
	actor, err := s.actor(ctx)
	if err != nil {
		return nil, err
	}
	// Here is set if the leader asks this member for its own transfers only.
	if req.GetHere() {
		return s.ownTransfers(), nil
	}

	resp, err := route.AtLeader(ctx, s.Router, actor, route.Explain, req, adminv1.AdminServiceClient.Top,
		func(ctx context.Context) (*adminv1.TopResponse, error) {
			return s.gatherTop(ctx, actor, topFilter{}), nil
		})
	if route.IsNoLeader(err) {
		resp = s.ownTransfers()
		resp.Absent = append(resp.Absent, &adminv1.Absent{Group: s.Config.Group, Reason: wording.Of(err)})
		return resp, nil
	}
	return resp, err
}

// ownTransfers lists the transfers of this site.
func (s *StatusHandlers) ownTransfers() *adminv1.TopResponse {
	resp := &adminv1.TopResponse{AsOf: timestamppb.New(s.Env.Now())}
	roster := s.Node.Roster()
	for _, f := range source.Transfers(s.Fetcher.Active()) {
		resp.Transfers = append(resp.Transfers, s.transferOf(f, roster))
	}
	limitTop(resp, maxTransfersPerAgent)
	return resp
}

// transferOf describes a blob that this site fetches.
func (s *StatusHandlers) transferOf(progress transfer.Progress, roster tree.Roster) *adminv1.Transfer {
	result := &adminv1.Transfer{
		Group:      s.Config.Group,
		Site:       s.Config.Site,
		From:       progress.Source.Site,
		FromGroup:  s.groupOfSource(progress.Source, roster),
		Ref:        progress.Request.Repository + ":" + progress.Request.Tag,
		Digest:     progress.Digest,
		Size:       progress.Size,
		Have:       progress.Have,
		Rate:       progress.Rate,
		Since:      timestamppb.New(progress.Since),
		Queued:     progress.Queued,
		Pieces:     uint64((progress.Size + store.PieceSize - 1) / store.PieceSize),
		PiecesHave: uint64(progress.Have / store.PieceSize),
	}

	// The last piece may be short, so the division above can miss it.
	if progress.Have >= progress.Size {
		result.PiecesHave = result.Pieces
	}

	if progress.Err != nil {
		result.Error = s.Explainer.Summarize(progress.Err)
	}
	return result
}

// groupOfSource returns the group of the site from which a blob is fetched, or "" if there is no such site.
func (s *StatusHandlers) groupOfSource(from transfer.Source, roster tree.Roster) string {
	if from.Site == "" {
		return ""
	}
	// The address of a group below is BelowScheme followed by the path of that group.
	if group, isBelow := strings.CutPrefix(from.Addr, source.BelowScheme); isBelow {
		return group
	}
	if from.Upstream {
		return roster.Parent
	}
	return s.Config.Group
}

// limitTop sorts the transfers of an answer by their start, and keeps the first limit of them. It adds the
// number of the others to LeftOut.
func limitTop(resp *adminv1.TopResponse, limit int) {
	slices.SortStableFunc(resp.Transfers, func(x, y *adminv1.Transfer) int {
		return cmp.Or(x.GetSince().AsTime().Compare(y.GetSince().AsTime()), cmp.Compare(x.GetSite(), y.GetSite()),
			cmp.Compare(x.GetDigest(), y.GetDigest()))
	})
	if extra := len(resp.Transfers) - limit; extra > 0 {
		resp.Transfers = resp.Transfers[:limit]
		resp.LeftOut += uint64(extra)
	}
}

// topFilter selects the agents to ask for their transfers: one site in a group, one group, or all agents if
// both fields are empty. Only the agents on the route to the selected group are asked, so that a silent agent
// elsewhere does not delay the answer.
type topFilter struct{ group, site string }

// includesMember reports whether site, which is a member of this agent's group ownGroup, must be asked.
func (p topFilter) includesMember(ownGroup, site string) bool {
	if p.group == "" {
		return true
	}
	includesSite := p.site == "" || p.site == site
	return p.group == ownGroup && includesSite
}

// includesGroup reports whether a group below must be asked: it is the selected group, or on the route to it.
func (p topFilter) includesGroup(group string) bool {
	return p.group == "" || grouppath.Within(p.group, group)
}

// gatherTop collects the transfers of this site, and of the members and the groups below that the filter
// selects. The field Absent of the result lists the agents that did not answer.
func (s *StatusHandlers) gatherTop(ctx context.Context, actor string, filter topFilter) *adminv1.TopResponse {
	resp := s.ownTransfers()
	ctx, cancel := route.WithTierTimeout(ctx, topTimeout)
	defer cancel()

	// The region is the part of the tree that the caller may view.
	callerRegion := guard.RegionOf(ctx)
	asksGroup := func(group string) bool { return filter.includesGroup(group) && callerRegion.IsOnRoute(group) }
	asksMember := func(h *treev1.SiteHealth) bool {
		// A witness has no registry, and therefore no transfers.
		return h.GetRegistryType() != "none" && filter.includesMember(s.Config.Group, h.GetSite())
	}
	ask := func(ctx context.Context, c adminv1.AdminServiceClient, group string) (*adminv1.TopResponse, error) {
		// A member answers only for itself. A child group also answers for the groups below it.
		return c.Top(ctx, &adminv1.TopRequest{Here: group == s.Config.Group})
	}
	answers, absent := route.Each(ctx, s.Router, actor, asksMember, asksGroup, ask)

	resp.Absent = absent
	for _, answer := range answers {
		resp.Transfers = append(resp.Transfers, answer.GetTransfers()...)
		resp.Absent = append(resp.Absent, answer.GetAbsent()...)
		resp.LeftOut += answer.GetLeftOut()
	}

	limitTop(resp, maxTransfersTotal)
	route.SortAbsent(resp.Absent)
	return resp
}
