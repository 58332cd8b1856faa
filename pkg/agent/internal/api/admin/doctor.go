package admin

import (
	"context"
	"errors"
	"io"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/api/peers"
	"github.com/fanout-io/fanout/pkg/agent/internal/status/diagnose"
)

// Doctor implements adminv1.AdminServiceServer. It needs no root, since it is needed most while there is none.
func (s *Server) Doctor(req *adminv1.DoctorRequest, stream grpc.ServerStreamingServer[adminv1.DoctorResponse]) error {
	ctx := stream.Context()
	actor, err := s.actor(ctx)
	if err != nil {
		return err
	}
	var mu wait.Lock
	send := func(r *adminv1.DoctorResponse) error {
		mu.Hold()
		defer mu.Unlock()
		return stream.Send(r)
	}
	g, gctx := errgroup.WithContext(ctx)
	g.Go(func() error {
		r := &adminv1.DoctorResponse{Site: s.Parts.Config.Site, Group: s.Parts.Config.Group,
			Settings: s.Parts.Doctor.Settings()}
		for _, c := range s.Parts.Doctor.Examine(gctx) {
			r.Checks = append(r.Checks, c.Message())
		}
		return send(r)
	})
	for _, m := range s.Parts.Node.Catalog().Members() {
		if m.GetSite() == s.Parts.Config.Site || req.GetHere() || peers.Forwarded(ctx) {
			continue
		}
		g.Go(func() error {
			r, err := s.doctorAt(gctx, m.GetSite(), actor)
			if gctx.Err() != nil {
				return gctx.Err()
			}
			if err != nil {
				c := s.Parts.Doctor.MemberUnreachable("agent", m.GetSite(), err)
				r = &adminv1.DoctorResponse{Site: m.GetSite(), Group: s.Parts.Config.Group,
					Checks: []*adminv1.Check{c.Message()}}
			}
			s.Parts.Doctor.CompareSettings(r)
			return send(r)
		})
	}
	return g.Wait()
}

// doctorAt asks another member to check itself.
func (s *Server) doctorAt(ctx context.Context, site, actor string) (*adminv1.DoctorResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, diagnose.MemberTimeout)
	defer cancel()
	if err := s.checkSite(site); err != nil {
		return nil, err
	}
	from, err := s.Parts.Router.Site(ctx, site).Doctor(peers.OnBehalf(ctx, actor), &adminv1.DoctorRequest{Here: true})
	if err != nil {
		return nil, err
	}
	r, err := from.Recv()
	if errors.Is(err, io.EOF) {
		return nil, errors.New("its agent sent no answer")
	}
	return r, err
}
