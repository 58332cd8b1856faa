package client

import (
	"context"
	"errors"
	"io"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/internal/transport/callerr"
)

// This file sends each call to a member of the group, and fails over to another member. A call consists of one
// or more attempts. After an attempt has failed with UNAVAILABLE, the next step depends on the call:
//
//   - A call that was never sent, because there was no connection, is tried again.
//   - A repeatable call, which does no harm if an agent gets it twice, is tried again.
//   - Any other call may have taken effect. It fails with an error that says how to check that.
//
// Uploads, and calls that are about one agent rather than its group, never move to another member.
//
// router starts each call, routedCall holds the state of its attempts, and answerStream restarts a stream of
// answers. choose.go decides which member is the current one, and so gets the next attempt.

// maxAttempts limits how often one call is sent.
const maxAttempts = 5

var (
	// errNoResponse stands for the answer of a member that has stayed silent.
	errNoResponse = status.Error(codes.Unavailable, "it does not respond")
	// errReplaced is the error of an attempt that was canceled because another member became current.
	errReplaced = status.Error(codes.Unavailable, "another member has taken over")
)

// router implements grpc.ClientConnInterface. It sends each call to the client's current member. If that
// member is unavailable and the call is safe to repeat, it sends the call to another member.
type router struct{ client *Client }

// Invoke implements grpc.ClientConnInterface.
func (r router) Invoke(ctx context.Context, method string, req, reply any, opts ...grpc.CallOption) error {
	call, err := r.client.newCall(ctx, method, req)
	if err != nil {
		return err
	}

	for {
		var reachedPeer peer.Peer // gRPC sets its address as soon as the call has a connection
		attemptCtx, done := call.startAttempt(ctx)
		err := call.member().conn.Invoke(attemptCtx, method, call.request(), reply, append(opts, grpc.Peer(&reachedPeer))...)
		done()
		if err == nil {
			return nil
		}

		mayHaveBeenSent := reachedPeer.Addr != nil
		if mayHaveBeenSent && !call.repeatable {
			return call.unknownOutcomeError(ctx, err)
		}
		if err := call.prepareRetry(ctx, err); err != nil {
			return err
		}
	}
}

// NewStream implements grpc.ClientConnInterface.
func (r router) NewStream(
	ctx context.Context, desc *grpc.StreamDesc, method string, opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	if !desc.ClientStreams {
		return &answerStream{client: r.client, ctx: ctx, desc: desc, method: method, opts: opts}, nil
	}

	// An upload is never repeated at another member, since the client does not keep the data that it has sent.
	call, err := r.client.newCall(ctx, method, nil /* req */)
	if err != nil {
		return nil, err
	}
	return call.member().conn.NewStream(ctx, desc, method, opts...)
}

// routedCall is the state of one call across all its attempts.
type routedCall struct {
	client *Client
	method string
	req    any
	// repeatable is true if the request may be sent again after an agent may have acted on it.
	repeatable bool

	// choice has the member that gets the next attempt. It is nil if the call can't fail over.
	choice *choice
	// attempts counts the attempts that were started.
	attempts int
	// lastRefusedBy is the last member that has itself answered with UNAVAILABLE.
	lastRefusedBy *member
}

// newCall prepares a call, and chooses the member for its first attempt.
func (c *Client) newCall(ctx context.Context, method string, req any) (_ *routedCall, err error) {
	call := &routedCall{client: c, method: method, req: req, repeatable: isRepeatable(method, req)}
	if isAboutOneAgent(req) {
		return call, nil // The request would mean something else at another member.
	}
	learnsMembers := c.cfg.Learn != nil
	if !learnsMembers && !c.hasSeveralMembers() {
		return call, nil // There will never be another member.
	}

	if call.repeatable {
		call.choice, err = c.currentChoice(ctx)
	} else {
		// This call may get only one attempt, so the members are probed again first. The current member may
		// have failed while the user was reading a prompt.
		call.choice, err = c.choose(ctx, c.current.Load())
	}
	if err != nil {
		return nil, err
	}

	// If the request starts a rollout, give it an ID, which makes the call repeatable at another member.
	if supportsRolloutIDs(call.choice) && c.hasSeveralMembers() {
		call.req = withRolloutID(req)
		call.repeatable = isRepeatable(method, call.req)
	}
	return call, nil
}

// supportsRolloutIDs reports whether the chosen agent accepts a rollout ID from the client. Older agents do not.
// They can be recognized because their answer to a probe lists no member addresses.
func supportsRolloutIDs(chosen *choice) bool { return len(chosen.version.GetMemberAddresses()) > 0 }

// canFailOver reports whether the call follows the current member. Otherwise it goes only to the first
// configured address.
func (c *routedCall) canFailOver() bool { return c.choice != nil }

// member returns the member that gets the current attempt.
func (c *routedCall) member() *member {
	if !c.canFailOver() {
		return c.client.first
	}
	return c.choice.member
}

// request returns the request for the current attempt. It is marked as a failover if the attempt does not go
// to the first configured member.
func (c *routedCall) request() any {
	if c.member() == c.client.first {
		return c.req
	}
	return withFailover(c.req)
}

// startAttempt counts a new attempt, and returns its context and the function that ends it. The context of a
// repeatable call is canceled when another member becomes current. Any other call keeps waiting for its
// member, since only that member's answer shows whether the change was made.
func (c *routedCall) startAttempt(ctx context.Context) (_ context.Context, done func()) {
	c.attempts++
	ctx, cancel := context.WithCancel(ctx)
	if c.canFailOver() && c.repeatable {
		// The tenure is a context that ends when another member becomes current. Watch it only as long as
		// the attempt lasts.
		stopWatching := context.AfterFunc(c.choice.tenure, cancel)
		context.AfterFunc(ctx, func() { stopWatching() })
	}
	return ctx, cancel
}

// attemptError converts the error of an attempt to the error that the caller gets. ctx is the caller's
// context.
func (c *routedCall) attemptError(ctx context.Context, err error) error {
	// An attempt that was canceled by a change of the current member, and not by the caller, counts as
	// UNAVAILABLE, so that it is retried.
	wasReplaced := c.canFailOver() && c.choice.tenure.Err() != nil
	isCallerWaiting := ctx.Err() == nil
	if status.Code(err) == codes.Canceled && wasReplaced && isCallerWaiting {
		err = errReplaced
	}

	err = c.member().wrapError(err)
	if isAboutOneAgent(c.req) && IsUnavailable(err) && c.client.hasSeveralMembers() {
		return c.client.suggestOtherMembers(err)
	}
	return err
}

// prepareRetry decides whether the call is sent again after an attempt has failed with attemptErr. If so, it
// chooses the member for the next attempt, and returns nil. Otherwise it returns the final error of the call.
func (c *routedCall) prepareRetry(ctx context.Context, attemptErr error) error {
	callErr := c.attemptError(ctx, attemptErr)
	if !c.shouldRetry(callErr) {
		return callErr
	}
	if isAgentAnswer(callErr) {
		c.lastRefusedBy = c.choice.member
	}

	next, err := c.client.choose(ctx, c.choice)
	if err != nil {
		return err
	}
	c.choice = next
	return nil
}

// shouldRetry reports whether another attempt may succeed after the latest one has failed with err.
func (c *routedCall) shouldRetry(err error) bool {
	if !IsUnavailable(err) || c.attempts == maxAttempts {
		return false
	}
	if !c.canFailOver() || !c.client.hasSeveralMembers() {
		return false
	}
	if !isAgentAnswer(err) {
		return true // The connection has failed, and that to another member may work.
	}

	// The member itself has answered with UNAVAILABLE.
	if c.lastRefusedBy == c.choice.member {
		return false // It has refused before, so something else is unavailable, such as a site.
	}
	if c.choice.isLastResort() {
		return false // No member was ready when this one was chosen.
	}
	return true // Its leader may just have failed.
}

// unknownOutcomeError returns the error of a call that was sent and must not be repeated. If the member was
// unavailable or silent, the change may have been made anyway, and the error explains how to check that.
func (c *routedCall) unknownOutcomeError(ctx context.Context, err error) error {
	if errors.Is(context.Cause(ctx), ErrNoAnswer) {
		err = errNoResponse
	}
	err = c.member().wrapError(err)
	if !IsUnavailable(err) {
		return err
	}

	return &advice.Error{
		What: c.client.Explain(err).Error(),
		Err:  err,
		Hint: "The change may have been made anyway, so it was not sent again. To check, run: " + checkCommand(c.method),
	}
}

// suggestOtherMembers adds a hint to the error of a call that is about one agent. The hint explains why the
// call did not fail over, and lists the addresses of the other members.
func (c *Client) suggestOtherMembers(err error) error {
	var others []string
	for _, m := range c.candidates() {
		if m != c.first {
			others = append(others, m.addr.String())
		}
	}

	return &advice.Error{
		What: c.Explain(err).Error(),
		Err:  err,
		Hint: "This command is about one agent. To run it at another member, set --server to " + strings.Join(others, " or ") + ".",
	}
}

// isAgentAnswer reports whether err was sent by an agent, rather than caused by a failed connection.
func isAgentAnswer(err error) bool {
	callErr, ok := errors.AsType[*callerr.Error](err)
	return ok && callErr.WasAnswered()
}

// answerStream is a call with one request and a stream of answers, which can fail over to another member. The
// gRPC stream is opened only when the request is sent, since the request decides which members may get the
// call.
type answerStream struct {
	grpc.ClientStream // the stream of the latest attempt

	client *Client

	// These fields are the arguments of NewStream, which each attempt needs.
	ctx    context.Context
	desc   *grpc.StreamDesc
	method string
	opts   []grpc.CallOption

	call        *routedCall // nil until the request is sent
	endAttempt  func()      // ends the latest attempt
	hasReceived bool        // whether any attempt has received a message
}

// SendMsg implements grpc.ClientStream.
func (s *answerStream) SendMsg(req any) (err error) {
	s.call, err = s.client.newCall(s.ctx, s.method, req)
	if err != nil {
		return err
	}
	return s.open()
}

// CloseSend implements grpc.ClientStream. It does nothing, because gRPC closes the sending side when the only
// request is sent.
func (s *answerStream) CloseSend() error { return nil }

// open opens the stream and sends the request. If the stream can't be opened, it retries as far as the call
// allows.
func (s *answerStream) open() error {
	for {
		attemptCtx, done := s.call.startAttempt(s.ctx)
		stream, err := s.call.member().conn.NewStream(attemptCtx, s.desc, s.method, s.opts...)
		if err == nil {
			s.ClientStream = stream
			s.endAttempt = done
			return stream.SendMsg(s.call.request()) // a broken connection is reported only by RecvMsg
		}

		done()
		if err := s.call.prepareRetry(s.ctx, err); err != nil {
			return err
		}
	}
}

// RecvMsg implements grpc.ClientStream. If the member becomes unavailable and the call is safe to repeat, it
// opens the stream again, and continues to receive from the new stream.
func (s *answerStream) RecvMsg(m any) error {
	for {
		err := s.ClientStream.RecvMsg(m)
		if err == nil {
			s.hasReceived = true
			return nil
		}

		s.endAttempt()
		switch {
		case errors.Is(err, io.EOF):
			return err
		case !s.call.repeatable:
			return s.call.unknownOutcomeError(s.ctx, err)
		case s.hasReceived && !isResumable(s.call.req):
			// A new stream would repeat messages that the caller has already received.
			return s.call.attemptError(s.ctx, err)
		}

		if err := s.call.prepareRetry(s.ctx, err); err != nil {
			return err
		}
		if err := s.open(); err != nil {
			return err
		}
	}
}
