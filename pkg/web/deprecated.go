package web

import (
	"context"
	"slices"

	"google.golang.org/protobuf/proto"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// steeringAdapter implements Changes for a Reader whose field Changes is nil. It uses the older interface
// Steering, which can only change whole rollouts. If steering is nil too, it allows nothing.
type steeringAdapter struct{ steering Steering }

// steerRequest returns the request of a change, or nil if the change can't be made through Steering.
func (s steeringAdapter) steerRequest(c Change) *adminv1.SteerRolloutRequest {
	req, ok := c.Request.(*adminv1.SteerRolloutRequest)
	if !ok || s.steering == nil {
		return nil
	}
	if req.GetGroup() != "" {
		return nil // Steering has no parameter for a group.
	}
	return req
}

// Allowed implements Changes. It modifies the slice that it is given.
func (s steeringAdapter) Allowed(ctx context.Context, changes []Change) []Change {
	return slices.DeleteFunc(changes, func(c Change) bool { return !s.allows(ctx, c) })
}

// allows reports whether Steering can make the change, and the reader may apply its verb to the rollout.
func (s steeringAdapter) allows(ctx context.Context, c Change) bool {
	req := s.steerRequest(c)
	if req == nil {
		return false
	}
	rolloutID := req.GetId()
	if rolloutID == "" {
		return false // Steering can only be asked about a certain rollout.
	}
	return slices.Contains(s.steering.Verbs(ctx, rolloutID), c.Verb)
}

// Make implements Changes.
func (s steeringAdapter) Make(ctx context.Context, c Change) error {
	req := s.steerRequest(c)
	if req == nil {
		return errNoAction
	}

	resp, err := s.steering.Steer(ctx, req.GetId(), c.Verb)
	if err != nil {
		return err
	}
	proto.Merge(c.Response, resp) // c.Response is empty, so this copies resp into it.
	return nil
}
