package admin

import (
	"context"

	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// Version returns the version, the name and the time of this agent. If the request has the field Members, it
// adds the data that a client needs to choose another member of the group.
func (s *SiteHandlers) Version(ctx context.Context, req *adminv1.VersionRequest) (*adminv1.VersionResponse, error) {
	resp := &adminv1.VersionResponse{
		Version:       s.AgentVersion,
		Site:          s.Config.Site,
		Group:         s.Config.Group,
		Now:           timestamppb.New(s.Env.Now()),
		FabricAddress: s.Config.Fabric.Advertise,
	}

	// The machine's clock is reported only if the agent distrusts it and has not learned the time elsewhere.
	if d := s.Env.ClockDoubt(); d != nil && !d.Corrected {
		resp.MachineTime = timestamppb.New(s.Env.Machine())
	}
	if req.GetMembers() {
		s.addFailoverInfo(ctx, req.GetConfirm(), resp)
	}
	return resp, nil
}

// AcceptClock makes this agent trust the clock of its machine again. The call is never forwarded.
func (s *SiteHandlers) AcceptClock(
	ctx context.Context, _ *adminv1.AcceptClockRequest,
) (*adminv1.AcceptClockResponse, error) {
	actor, err := s.actor(ctx)
	if err != nil {
		return nil, err
	}

	wasInDoubt := s.Env.ClockDoubt() != nil
	if wasInDoubt {
		s.Env.Clock.Accept()
	}
	s.Events.Normal("ClockAccepted", "", actor+" accepted the clock of "+s.Config.Site)
	return &adminv1.AcceptClockResponse{Site: s.Config.Site, Now: timestamppb.New(s.Env.Now()), Changed: wasInDoubt}, nil
}
