package tree

import (
	"context"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/pkg/tree/internal/message"
)

// ReportDown implements the tree service. An agent that can't take part in its group calls it to report why.
// The leader adds the problem to the health of that site, and any other member relays the call to the leader.
//
// The call fails with UNAVAILABLE as long as the leader does not count the site as unreachable.
func (s *service) ReportDown(ctx context.Context, req *treev1.ReportDownRequest) (*treev1.ReportDownResponse, error) {
	n := s.node
	problem := req.GetProblem()
	isValid := problem.GetSummary() != "" &&
		message.ValidText(req.GetGroup(), req.GetSite(), problem.GetCause(), problem.GetExactCause())
	if !isValid {
		return nil, toStatus(message.Errorf("a malformed report"))
	}

	l := n.leadership.Load()
	if l == nil {
		ctx, leader, err := n.relayToLeader(ctx, n.cfg.Dial, req.GetGroup(), req.GetSite())
		if err != nil {
			return nil, toStatus(err)
		}
		return leader.ReportDown(ctx, req)
	}

	// The check also accepts a member of this group, although its name mentions only children.
	if err := n.authorizeChild(ctx, req.GetGroup(), req.GetSite()); err != nil {
		return nil, toStatus(err)
	}
	if !l.table.NoteDown(req.GetGroup(), req.GetSite(), problem) {
		return nil, status.Errorf(codes.Unavailable, "%s does not count as unreachable", req.GetSite())
	}
	return &treev1.ReportDownResponse{}, nil
}
