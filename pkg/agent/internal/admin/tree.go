package admin

import (
	"cmp"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/pattern"
	"github.com/fanout-io/fanout/pkg/agent/internal/forward"
	"github.com/fanout-io/fanout/pkg/agent/internal/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/overview"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/tree"
)

// maxPendingShown bounds the refs in one answer of Pending.
const maxPendingShown = 1000

// Tree implements adminv1.AdminServiceServer.
func (s *Server) Tree(req *adminv1.TreeRequest, stream grpc.ServerStreamingServer[adminv1.TreeResponse]) error {
	actor, err := s.actor(stream.Context())
	if err != nil {
		return err
	}
	return forward.Watch(s.root(), actor, rootCall{}, req, req.GetWatch(), stream, adminv1.AdminServiceClient.Tree,
		func(noRoot string) error {
			t := s.Parts.Overview.Tree(req.GetGroup())
			if len(t.GetGroups()) == 0 {
				return s.Parts.Overview.UnknownGroup(s.Parts.Node.Health(), req.GetGroup())
			}
			t.NoRoot = cmp.Or(noRoot, t.GetNoRoot())
			return stream.Send(t)
		})
}

// Where implements adminv1.AdminServiceServer.
func (s *Server) Where(req *adminv1.WhereRequest, stream grpc.ServerStreamingServer[adminv1.WhereResponse]) error {
	actor, err := s.actor(stream.Context())
	if err != nil {
		return err
	}
	ref, err := overview.ParseRef(req.GetRef())
	if err != nil {
		return err
	}
	var sent *adminv1.WhereResponse
	return forward.Watch(s.root(), actor, readSites, req, req.GetWatch(), stream, adminv1.AdminServiceClient.Where,
		func(noRoot string) error {
			rec, err := s.Parts.Overview.Find(stream.Context(), ref)
			if err != nil {
				return err
			}
			w := s.Parts.Overview.WhereNow(stream.Context(), req, ref, rec)
			w.NoRoot, w.Size = cmp.Or(noRoot, w.GetNoRoot()), s.Parts.Source.ClosureSize(rec)
			asOf := w.AsOf
			if w.AsOf = nil; proto.Equal(w, sent) {
				return nil // another ref has changed
			}
			sent = proto.CloneOf(w)
			w.AsOf = asOf
			return stream.Send(w)
		})
}

// Pending implements adminv1.AdminServiceServer.
func (s *Server) Pending(
	req *adminv1.PendingRequest, stream grpc.ServerStreamingServer[adminv1.PendingResponse],
) error {
	actor, err := s.actor(stream.Context())
	if err != nil {
		return err
	}
	return forward.Watch(s.root(), actor, rootCall{}, req, req.GetWatch(), stream, adminv1.AdminServiceClient.Pending,
		func(string) error {
			p := s.Parts.PendingAt(req.GetSite())
			if p == nil {
				return status.Errorf(codes.NotFound, "no site %q is known here; 'fanoutctl tree' lists them",
					req.GetSite())
			}
			return stream.Send(p)
		})
}

// PendingAt returns the refs that a site does not show as it should, or nil if the site is not known.
func (p *Parts) PendingAt(site string) *adminv1.PendingResponse {
	var refs []catalog.Ref
	pending := p.Node.PendingAt(site)
	byRef := map[catalog.Ref]*treev1.PendingRef{}
	for _, p := range pending[:min(len(pending), maxPendingShown)] {
		ref := catalog.Ref{Repository: p.GetRepository(), Tag: p.GetTag()}
		refs, byRef[ref] = append(refs, ref), p
	}
	view := p.Node.Health(refs...)
	h := overview.FindSite(view, site)
	if h == nil {
		return nil
	}
	out := &adminv1.PendingResponse{Site: site, Group: h.GetGroup(), AsOf: local.Now(),
		RefsTotal: max(h.GetPendingTotal(), uint64(len(pending)))}
	for _, ref := range refs {
		at := &adminv1.SiteRef{Site: site, Group: h.GetGroup()}
		switch rec, ok := p.Node.Catalog().Get(ref); {
		case ok:
			at = p.Overview.SiteRef(view, h, ref, rec)
		case tree.Unpublished(byRef[ref]): // a first push has no record yet
			overview.FillReported(at, byRef[ref])
		default:
			continue
		}
		if s := at.GetState(); s != "delivered" && s != "unsubscribed" || byRef[ref].GetReferrers() {
			out.Refs = append(out.Refs, &adminv1.PendingAtSite{Ref: ref.String(), At: at,
				Trouble: byRef[ref].GetTrouble()})
		}
	}
	return out
}

// Images implements adminv1.AdminServiceServer.
func (s *Server) Images(req *adminv1.ImagesRequest, stream grpc.ServerStreamingServer[adminv1.ImagesResponse]) error {
	actor, err := s.actor(stream.Context())
	if err != nil {
		return err
	}
	wanted := cmp.Or(req.GetRepository(), "**")
	if err := pattern.Repositories.Check(wanted); err != nil {
		return status.Error(codes.InvalidArgument, err.Error())
	}
	show := func() error {
		for _, image := range s.Parts.Overview.Images(wanted, req.GetAll(), s.Parts.Source.ClosureSize) {
			if err := stream.Send(image); err != nil {
				return err
			}
		}
		return nil
	}
	if req.GetLocal() {
		return show()
	}
	err = streamAtRoot(s, actor, readCatalog, req, stream, adminv1.AdminServiceClient.Images, func() error {
		if registry.ValidRepository(wanted) { // a person asks for this one
			s.Parts.Overview.FindPushes(stream.Context(), wanted)
		}
		return show()
	})
	if forward.WithoutRoot(err) {
		st := status.Convert(err)
		return status.Errorf(st.Code(), "%s; 'fanoutctl images --local' shows what site %s has", st.Message(),
			s.Parts.Config.Site)
	}
	return err
}
