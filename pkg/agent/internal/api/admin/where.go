package admin

import (
	"cmp"
	"context"
	"math"
	"slices"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/names/pattern"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/upgrade"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/diagnose"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/source"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/guard"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// StatusHandlers implement the methods that report where images are, and why they have not arrived.
type StatusHandlers struct {
	*Base
	// LastFailure returns the last version of fanout that this site has taken back, or nil.
	LastFailure func() *upgrade.Failure
	Desired     *desired.View
	Content     *source.Local
	Fetcher     *transfer.Fetcher
	Diagnosis   *diagnose.Why
	Groups      *GroupHandlers
	Explainer   *causes.Explainer
}

// maxPendingRefs bounds the number of refs in one answer of Pending.
const maxPendingRefs = 1000

// Where implements adminv1.AdminServiceServer. It sends the state of a ref at each site. A watch sends the
// state again whenever it changes.
func (s *StatusHandlers) Where(
	req *adminv1.WhereRequest, stream grpc.ServerStreamingServer[adminv1.WhereResponse],
) error {
	actor, err := s.actor(stream.Context())
	if err != nil {
		return err
	}
	ref, err := overview.ParseRef(req.GetRef())
	if err != nil {
		return err
	}

	var lastSent *adminv1.WhereResponse // the last answer, without its time
	return route.WatchAtLeader(s.Router, actor, route.ReadSites, req, req.GetWatch(), stream,
		adminv1.AdminServiceClient.Where,
		func(noLeaderReason string) error {
			resp, err := s.whereResponse(stream.Context(), req, ref, noLeaderReason)
			if err != nil {
				return err
			}

			// A watch also wakes up when another ref changes. So send the answer only if it differs from the
			// last one in more than its time.
			asOf := resp.AsOf
			resp.AsOf = nil
			if proto.Equal(resp, lastSent) {
				return nil
			}
			lastSent = proto.CloneOf(resp)
			resp.AsOf = asOf
			return stream.Send(resp)
		})
}

// whereResponse returns the current state of a ref at each site. noLeaderReason is why the group has no leader,
// and is empty if it has one.
func (s *StatusHandlers) whereResponse(
	ctx context.Context, req *adminv1.WhereRequest, ref catalog.Ref, noLeaderReason string,
) (*adminv1.WhereResponse, error) {
	rec, err := s.Overview.Find(ctx, ref)
	if err != nil {
		return nil, err
	}
	resp := s.Overview.WhereNow(ctx, req, ref, rec)

	// If the answer has no site of the requested group, that group may not exist.
	if group := req.GetGroup(); group != "" && len(resp.GetSites()) == 0 {
		groupExists := len(s.Overview.Tree(group).GetGroups()) > 0
		if !groupExists {
			return nil, s.Overview.UnknownGroup(s.Node.Health(), group)
		}
	}

	resp.NoRoot = cmp.Or(noLeaderReason, resp.GetNoRoot())
	resp.Size = s.Content.ClosureSize(rec)

	// Add the version of each image, so that people need not compare digests.
	versions := s.Overview.Versions()
	resp.Version = versions.Of(ref, resp.GetDigest())
	resp.HeldVersion = versions.Of(ref, resp.GetHeld())
	versions.AddTo(ref, resp.GetSites()...)
	return resp, nil
}

// Pending implements adminv1.AdminServiceServer. It sends the refs that are not yet delivered at a site.
func (s *StatusHandlers) Pending(
	req *adminv1.PendingRequest, stream grpc.ServerStreamingServer[adminv1.PendingResponse],
) error {
	actor, err := s.actor(stream.Context())
	if err != nil {
		return err
	}

	return route.WatchAtLeader(s.Router, actor, route.ReadStatus, req, req.GetWatch(), stream,
		adminv1.AdminServiceClient.Pending,
		func(string) error { return s.sendPending(req, stream.Send) })
}

// sendPending sends the refs that are pending at a site now, in batches. An empty list still gets one answer.
func (s *StatusHandlers) sendPending(req *adminv1.PendingRequest, send func(*adminv1.PendingResponse) error) error {
	limit := maxPendingRefs
	if req.GetAll() && !req.GetWatch() {
		limit = math.MaxInt
	}

	unsent := s.pendingRefs(req.GetSite(), limit)
	for {
		batch := unsent[:min(len(unsent), maxPendingRefs)]
		unsent = unsent[len(batch):]

		resp := s.Overview.Pending(req.GetSite(), batch)
		if resp == nil {
			return status.Errorf(codes.NotFound, "no site %q is known here; 'fanoutctl tree' lists them", req.GetSite())
		}
		if err := send(resp); err != nil {
			return err
		}
		if len(unsent) == 0 {
			return nil
		}
	}
}

// PendingAt returns up to maxPendingRefs refs that a site does not yet serve as it should. It returns nil if
// the site is not known.
func (s *StatusHandlers) PendingAt(site string) *adminv1.PendingResponse {
	return s.Overview.Pending(site, s.pendingRefs(site, maxPendingRefs))
}

// pendingRefs returns at most limit refs that are pending at a site, sorted.
func (s *StatusHandlers) pendingRefs(site string, limit int) []catalog.Ref {
	refs := s.Node.PendingRefsAt(site, limit)
	slices.SortFunc(refs, func(x, y catalog.Ref) int {
		return cmp.Or(cmp.Compare(x.Repository, y.Repository), cmp.Compare(x.Tag, y.Tag))
	})
	return refs
}

// Images implements adminv1.AdminServiceServer. It lists the images in the leader's catalog, or in this site's
// catalog if the request is local.
func (s *StatusHandlers) Images(
	req *adminv1.ImagesRequest, stream grpc.ServerStreamingServer[adminv1.ImagesResponse],
) error {
	actor, err := s.actor(stream.Context())
	if err != nil {
		return err
	}

	repositoryPattern := cmp.Or(req.GetRepository(), "**")
	if err := pattern.Repositories.Check(repositoryPattern); err != nil {
		return status.Error(codes.InvalidArgument, err.Error())
	}

	// A partial catalog has only some records of each repository, such as the newest, so the list may be
	// incomplete.
	if s.Node.Catalog().Partial() != nil {
		// Report that in a trailer, because an empty list has no message that could carry it. SetTrailer fails
		// only for the web page, which does not use gRPC.
		_ = grpc.SetTrailer(stream.Context(), metadata.Pairs("fanout-partial-catalog", "1"))
	}

	sendImages := func() error {
		region := guard.RegionOf(stream.Context())
		return s.Overview.Images(stream.Context(), req, region, s.Content.ClosureSize, stream.Send)
	}
	if req.GetLocal() {
		if err := s.Node.CheckReplayed(); err != nil {
			return err
		}
		return sendImages()
	}

	err = route.StreamAtLeader(s.Router, actor, route.ReadCatalog, req, stream, adminv1.AdminServiceClient.Images,
		func() error {
			// If a person asks for one repository by its name, look for pushes to it that are not published yet.
			if registry.ValidRepository(repositoryPattern) {
				s.Overview.AwaitNewPushes(stream.Context(), repositoryPattern)
			}
			return sendImages()
		})
	if route.IsNoLeader(err) {
		st := status.Convert(err)
		return status.Errorf(st.Code(), "%s; 'fanoutctl images --local' shows what site %s has", st.Message(),
			s.Config.Site)
	}
	return err
}
