package readers

import (
	"context"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/auth/login"
	"github.com/fanout-io/fanout/pkg/agent/internal/api/guard"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// verbs are those that the page has buttons for.
var verbs = []string{catalog.SteerApprove, catalog.SteerReject, catalog.SteerPause, catalog.SteerResume, catalog.SteerRollback}

// steering changes rollouts in the name of a person. It implements web.Steering.
type steering struct {
	readers *Readers
	person  *login.Person
	address string
}

// Verbs implements web.Steering.
func (s steering) Verbs(ctx context.Context, id string) (out []string) {
	ctx = call(ctx, s.person, s.address)
	for _, verb := range verbs {
		var also func(context.Context) error
		if verb == catalog.SteerApprove {
			also = func(ctx context.Context) error { return guard.AllowApproval(ctx, s.readers.guard.Tables.Rollout(id)) }
		}
		req := &adminv1.SteerRolloutRequest{Id: id, Verb: verb}
		if s.readers.guard.May(ctx, adminv1.AdminService_SteerRollout_FullMethodName, req, also) == nil {
			out = append(out, verb)
		}
	}
	return out
}

// Steer implements web.Steering.
func (s steering) Steer(ctx context.Context, id, verb string) (*adminv1.SteerRolloutResponse, error) {
	resp, err := s.readers.guard.Do(call(ctx, s.person, s.address), adminv1.AdminService_SteerRollout_FullMethodName,
		&adminv1.SteerRolloutRequest{Id: id, Verb: verb},
		func(ctx context.Context, req any) (any, error) {
			return s.readers.page.Server.SteerRollout(ctx, req.(*adminv1.SteerRolloutRequest))
		})
	if err != nil {
		return nil, err
	}
	return resp.(*adminv1.SteerRolloutResponse), nil
}
