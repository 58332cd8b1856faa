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
	// topTimeout bounds a question to all agents below; each tier has a little less time than the one above.
	topTimeout = 8 * time.Second
	// topPerAgent and topTotal bound the transfers in an answer.
	topPerAgent = 100
	topTotal    = 2000
)

// Top implements adminv1.AdminServiceServer. The root asks the members of its group, and the roots of the groups
// below it.
func (s *StatusHandlers) Top(ctx context.Context, req *adminv1.TopRequest) (*adminv1.TopResponse, error) {
	actor, err := s.actor(ctx)
	if err != nil {
		return nil, err
	}
	if req.GetHere() {
		return s.ownTransfers(), nil
	}
	t, err := route.AtLeader(ctx, s.Router, actor, route.Explain, req, adminv1.AdminServiceClient.Top,
		func(ctx context.Context) (*adminv1.TopResponse, error) {
			return s.gatherTop(ctx, actor, topScope{}), nil
		})
	if route.IsNoLeader(err) {
		t = s.ownTransfers()
		t.Absent = append(t.Absent, &adminv1.Absent{Group: s.Config.Group, Reason: wording.Of(err)})
		return t, nil
	}
	return t, err
}

// ownTransfers lists the transfers of this site.
func (s *StatusHandlers) ownTransfers() *adminv1.TopResponse {
	t := &adminv1.TopResponse{AsOf: timestamppb.New(s.Env.Now())}
	roster := s.Node.Roster()
	for _, f := range source.Transfers(s.Fetcher.Active()) {
		t.Transfers = append(t.Transfers, s.transferOf(f, roster))
	}
	limitTop(t, topPerAgent)
	return t
}

// transferOf describes a blob that this site fetches.
func (s *StatusHandlers) transferOf(f transfer.Progress, roster tree.Roster) *adminv1.Transfer {
	x := &adminv1.Transfer{
		Group: s.Config.Group,
		Site:  s.Config.Site,
		From:  f.Source.Site,
		Ref: f.Request.Repository + ":" +
			f.Request.Tag,
		Digest:     f.Digest,
		Size:       f.Size,
		Have:       f.Have,
		Rate:       f.Rate,
		Since:      timestamppb.New(f.Since),
		Queued:     f.Queued,
		Pieces:     uint64((f.Size + store.PieceSize - 1) / store.PieceSize),
		PiecesHave: uint64(f.Have / store.PieceSize),
	}
	if f.Have >= f.Size {
		x.PiecesHave = x.Pieces
	}
	below, isBelow := strings.CutPrefix(f.Source.Addr, source.BelowScheme)
	switch {
	case f.Source.Site == "":
	case isBelow:
		x.FromGroup = below
	case f.Source.Upstream:
		x.FromGroup = roster.Parent
	default:
		x.FromGroup = s.Config.Group
	}
	if f.Err != nil {
		x.Error = s.Explainer.Summarize(f.Err)
	}
	return x
}

// limitTop keeps the transfers that began first, up to a limit.
func limitTop(t *adminv1.TopResponse, limit int) {
	slices.SortStableFunc(t.Transfers, func(x, y *adminv1.Transfer) int {
		return cmp.Or(x.GetSince().AsTime().Compare(y.GetSince().AsTime()), cmp.Compare(x.GetSite(), y.GetSite()),
			cmp.Compare(x.GetDigest(), y.GetDigest()))
	})
	if extra := len(t.Transfers) - limit; extra > 0 {
		t.Transfers = t.Transfers[:limit]
		t.LeftOut += uint64(extra)
	}
}

// topScope says whose transfers are wanted: those of a site, of a group, or of all if both are empty. Only agents on
// the route to it are asked, so that a silent one elsewhere does not delay the answer.
type topScope struct{ group, site string }

// includesMember reports whether a member of this agent's own group must be asked.
func (p topScope) includesMember(own, site string) bool {
	return p.group == "" || p.group == own && (p.site == "" || p.site == site)
}

// includesGroup reports whether a group below must be asked.
func (p topScope) includesGroup(group string) bool {
	return p.group == "" || grouppath.Within(p.group, group)
}

// gatherTop asks all agents on the route to a scope for their transfers. The answer lists those that did not answer.
func (s *StatusHandlers) gatherTop(ctx context.Context, actor string, scope topScope) *adminv1.TopResponse {
	out := s.ownTransfers()
	ctx, cancel := route.WithTierTimeout(ctx, topTimeout)
	defer cancel()
	own := guard.RegionOf(ctx)
	asksGroup := func(group string) bool { return scope.includesGroup(group) && own.IsOnRoute(group) }
	answers, absent := route.Each(ctx, s.Router, actor, func(h *treev1.SiteHealth) bool {
		return h.GetRegistryType() != "none" && scope.includesMember(s.Config.Group, h.GetSite())
	}, asksGroup, func(ctx context.Context, c adminv1.AdminServiceClient, group string) (*adminv1.TopResponse, error) {
		return c.Top(ctx, &adminv1.TopRequest{Here: group == s.Config.Group})
	})
	out.Absent = absent
	for _, t := range answers {
		out.Transfers = append(out.Transfers, t.GetTransfers()...)
		out.Absent = append(out.Absent, t.GetAbsent()...)
		out.LeftOut += t.GetLeftOut()
	}
	limitTop(out, topTotal)
	route.SortAbsent(out.Absent)
	return out
}
