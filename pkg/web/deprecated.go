package web

import (
	"context"
	"slices"

	"google.golang.org/protobuf/proto"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// steeringAdapter is the Changes of a reader who has at most a Steering.
type steeringAdapter struct{ steering Steering }

// steerRequest returns the request of a change, or nil if Steering can't make it.
func (s steeringAdapter) steerRequest(c Change) *adminv1.SteerRolloutRequest {
	if req, ok := c.Request.(*adminv1.SteerRolloutRequest); ok && s.steering != nil && req.GetGroup() == "" {
		return req
	}
	return nil
}

func (s steeringAdapter) Allowed(ctx context.Context, changes []Change) []Change {
	return slices.DeleteFunc(changes, func(c Change) bool {
		req := s.steerRequest(c)
		return req.GetId() == "" || !slices.Contains(s.steering.Verbs(ctx, req.GetId()), c.Verb)
	})
}

func (s steeringAdapter) Make(ctx context.Context, c Change) error {
	req := s.steerRequest(c)
	if req == nil {
		return errNoAction
	}
	resp, err := s.steering.Steer(ctx, req.GetId(), c.Verb)
	if err == nil {
		proto.Merge(c.Response, resp)
	}
	return err
}
