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

// maxAttempts bounds how often one call is sent.
const maxAttempts = 5

var (
	errNoResponse = status.Error(codes.Unavailable, "it does not respond")
	errReplaced   = status.Error(codes.Unavailable, "another member has taken over")
)

// router implements grpc.ClientConnInterface. It sends each call to the right member.
type router struct{ client *Client }

// Invoke implements grpc.ClientConnInterface.
func (r router) Invoke(ctx context.Context, method string, req, reply any, opts ...grpc.CallOption) error {
	call, err := r.client.newCall(ctx, method, req)
	if err != nil {
		return err
	}
	for {
		var reached peer.Peer // gRPC sets it as soon as the call has a connection
		attemptCtx, done := call.startAttempt(ctx)
		err := call.member().conn.Invoke(attemptCtx, method, call.request(), reply, append(opts, grpc.Peer(&reached))...)
		done()
		if err == nil {
			return nil
		}
		if reached.Addr != nil && !call.repeatable {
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
	// An upload stays with its member, since what it has sent is not kept.
	call, err := r.client.newCall(ctx, method, nil)
	if err != nil {
		return nil, err
	}
	return call.member().conn.NewStream(ctx, desc, method, opts...)
}

// routedCall is a request on its way through its attempts.
type routedCall struct {
	client     *Client
	method     string
	req        any
	repeatable bool

	choice        *choice // nil: the call goes to the first address only
	attempts      int
	lastRefusedBy *member // the last one that has answered with UNAVAILABLE
}

// newCall finds the member for the first attempt of a call.
func (c *Client) newCall(ctx context.Context, method string, req any) (_ *routedCall, err error) {
	call := &routedCall{client: c, method: method, req: req, repeatable: isRepeatable(method, req)}
	if isAboutOneAgent(req) || c.cfg.Learn == nil && !c.hasSeveralMembers() {
		return call, nil
	}
	if call.repeatable {
		call.choice, err = c.currentChoice(ctx)
	} else {
		// This call may have only one attempt, and the member may have failed while the user read a question.
		call.choice, err = c.choose(ctx, c.current.Load())
	}
	if err != nil {
		return nil, err
	}
	knowsRolloutIDs := len(call.choice.version.GetMemberAddresses()) > 0 // older agents know neither
	if knowsRolloutIDs && c.hasSeveralMembers() {
		call.req = withRolloutID(req)
		call.repeatable = isRepeatable(method, call.req)
	}
	return call, nil
}

func (c *routedCall) member() *member {
	if c.choice == nil {
		return c.client.first
	}
	return c.choice.member
}

func (c *routedCall) request() any {
	if c.member() == c.client.first {
		return c.req
	}
	return withFailover(c.req)
}

// startAttempt returns the context of the next attempt. A repeatable call ends when its member is replaced. Any other keeps
// waiting, since only that member's answer can tell what has happened.
func (c *routedCall) startAttempt(ctx context.Context) (_ context.Context, done func()) {
	c.attempts++
	ctx, cancel := context.WithCancel(ctx)
	if c.choice != nil && c.repeatable {
		stop := context.AfterFunc(c.choice.tenure, cancel)
		context.AfterFunc(ctx, func() { stop() })
	}
	return ctx, cancel
}

// attemptError returns the error of an attempt as the caller gets it.
func (c *routedCall) attemptError(ctx context.Context, err error) error {
	replaced := c.choice != nil && c.choice.tenure.Err() != nil
	if replaced && ctx.Err() == nil && status.Code(err) == codes.Canceled {
		err = errReplaced
	}
	err = c.member().wrapError(err)
	if isAboutOneAgent(c.req) && IsUnavailable(err) && c.client.hasSeveralMembers() {
		return c.client.suggestOtherMembers(err)
	}
	return err
}

// prepareRetry chooses the member for another attempt. If there is to be none, it returns the error of the call.
func (c *routedCall) prepareRetry(ctx context.Context, err error) error {
	err = c.attemptError(ctx, err)
	if c.choice == nil || !IsUnavailable(err) || !c.client.hasSeveralMembers() {
		return err
	}
	if isAgentAnswer(err) {
		// A ready member gets a second attempt, since its leader may just have failed. If it refuses again, something
		// else is unavailable, such as a site. One that is not ready was chosen because none is.
		if c.lastRefusedBy == c.choice.member || c.choice.err != nil {
			return err
		}
		c.lastRefusedBy = c.choice.member
	}
	if c.attempts == maxAttempts {
		return err
	}
	next, err := c.client.choose(ctx, c.choice)
	if err == nil {
		c.choice = next
	}
	return err
}

// unknownOutcomeError returns the error of a change that was sent. Unless the agent has refused it, it may have been made.
func (c *routedCall) unknownOutcomeError(ctx context.Context, err error) error {
	if errors.Is(context.Cause(ctx), ErrNoAnswer) {
		err = errNoResponse
	}
	err = c.member().wrapError(err)
	if !IsUnavailable(err) {
		return err
	}
	return &advice.Problem{
		What: c.client.Explain(err).Error(),
		Err:  err,
		Hint: "The change may have been made anyway, so it was not sent again. To check, run: " + checkCommand(c.method),
	}
}

// suggestOtherMembers explains why a call about one agent did not go to another member.
func (c *Client) suggestOtherMembers(err error) error {
	var others []string
	for _, m := range c.candidates() {
		if m != c.first {
			others = append(others, m.addr.String())
		}
	}
	return &advice.Problem{
		What: c.Explain(err).Error(),
		Err:  err,
		Hint: "This command is about one agent. To run it at another member, set --server to " + strings.Join(others, " or ") + ".",
	}
}

// isAgentAnswer reports whether an error is the answer of an agent, and not that of a failed connection.
func isAgentAnswer(err error) bool {
	callErr, ok := errors.AsType[*callerr.Error](err)
	return ok && callErr.Answered()
}

// answerStream is a call with one request and a stream of answers. It opens when the request is sent, since that
// decides where the call may go.
type answerStream struct {
	grpc.ClientStream // of the latest attempt

	client *Client
	ctx    context.Context
	desc   *grpc.StreamDesc
	method string
	opts   []grpc.CallOption

	call        *routedCall
	endAttempt  func() // ends the latest attempt
	hasReceived bool
}

// SendMsg implements grpc.ClientStream.
func (s *answerStream) SendMsg(req any) (err error) {
	if s.call, err = s.client.newCall(s.ctx, s.method, req); err != nil {
		return err
	}
	return s.open()
}

// CloseSend implements grpc.ClientStream. gRPC closes the sending side with the only request.
func (s *answerStream) CloseSend() error { return nil }

func (s *answerStream) open() error {
	for {
		attemptCtx, done := s.call.startAttempt(s.ctx)
		stream, err := s.call.member().conn.NewStream(attemptCtx, s.desc, s.method, s.opts...)
		if err == nil {
			s.ClientStream = stream
			s.endAttempt = done
			return stream.SendMsg(s.call.request()) // a broken connection shows only in RecvMsg
		}
		done()
		if err := s.call.prepareRetry(s.ctx, err); err != nil {
			return err
		}
	}
}

// RecvMsg implements grpc.ClientStream.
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
