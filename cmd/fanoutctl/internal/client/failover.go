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
type router struct{ c *Client }

// Invoke implements grpc.ClientConnInterface.
func (r router) Invoke(ctx context.Context, method string, req, reply any, opts ...grpc.CallOption) error {
	call, err := r.c.begin(ctx, method, req)
	if err != nil {
		return err
	}
	for {
		var reached peer.Peer // gRPC sets it as soon as the call has a connection
		attempt, done := call.attempt(ctx)
		err := call.member().conn.Invoke(attempt, method, call.request(), reply, append(opts, grpc.Peer(&reached))...)
		done()
		if err == nil {
			return nil
		}
		if reached.Addr != nil && !call.repeatable {
			return call.uncertain(ctx, err)
		}
		if err := call.retry(ctx, err); err != nil {
			return err
		}
	}
}

// NewStream implements grpc.ClientConnInterface.
func (r router) NewStream(
	ctx context.Context, desc *grpc.StreamDesc, method string, opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	if !desc.ClientStreams {
		return &answerStream{c: r.c, ctx: ctx, desc: desc, method: method, opts: opts}, nil
	}
	// An upload stays with its member, since what it has sent is not kept.
	call, err := r.c.begin(ctx, method, nil)
	if err != nil {
		return nil, err
	}
	return call.member().conn.NewStream(ctx, desc, method, opts...)
}

// call is a request on its way through its attempts.
type call struct {
	c          *Client
	method     string
	req        any
	repeatable bool

	at       *choice // nil: the call goes to the first address only
	attempts int
	refused  *member // the last one that has answered with UNAVAILABLE
}

// begin finds the member for the first attempt of a call.
func (c *Client) begin(ctx context.Context, method string, req any) (_ *call, err error) {
	k := &call{c: c, method: method, req: req, repeatable: repeatable(method, req)}
	if aboutOneAgent(req) || c.cfg.Learn == nil && !c.several() {
		return k, nil
	}
	if k.repeatable {
		k.at, err = c.chosen(ctx)
	} else {
		// This call may have only one attempt, and the member may have failed while the user read a question.
		k.at, err = c.choose(ctx, c.current.Load())
	}
	if err != nil {
		return nil, err
	}
	knowsRolloutIDs := len(k.at.version.GetMemberAddresses()) > 0 // older agents know neither
	if knowsRolloutIDs && c.several() {
		k.req = withRolloutID(req)
		k.repeatable = repeatable(method, k.req)
	}
	return k, nil
}

func (k *call) member() *member {
	if k.at == nil {
		return k.c.first
	}
	return k.at.member
}

func (k *call) request() any {
	if k.member() == k.c.first {
		return k.req
	}
	return withFailover(k.req)
}

// attempt returns the context of the next attempt. A repeatable call ends when its member is replaced. Any other keeps
// waiting, since only that member's answer can tell what has happened.
func (k *call) attempt(ctx context.Context) (_ context.Context, done func()) {
	k.attempts++
	ctx, cancel := context.WithCancel(ctx)
	if k.at != nil && k.repeatable {
		stop := context.AfterFunc(k.at.tenure, cancel)
		context.AfterFunc(ctx, func() { stop() })
	}
	return ctx, cancel
}

// failure returns the error of an attempt as the caller gets it.
func (k *call) failure(ctx context.Context, err error) error {
	replaced := k.at != nil && k.at.tenure.Err() != nil
	if replaced && ctx.Err() == nil && status.Code(err) == codes.Canceled {
		err = errReplaced
	}
	err = k.member().failed(err)
	if aboutOneAgent(k.req) && Lost(err) && k.c.several() {
		return k.c.offerOthers(err)
	}
	return err
}

// retry chooses the member for another attempt. If there is to be none, it returns the error of the call.
func (k *call) retry(ctx context.Context, err error) error {
	err = k.failure(ctx, err)
	if k.at == nil || !Lost(err) || !k.c.several() {
		return err
	}
	if answered(err) {
		// A ready member gets a second attempt, since its leader may just have failed. If it refuses again, something
		// else is unavailable, such as a site. One that is not ready was chosen because none is.
		if k.refused == k.at.member || k.at.err != nil {
			return err
		}
		k.refused = k.at.member
	}
	if k.attempts == maxAttempts {
		return err
	}
	next, err := k.c.choose(ctx, k.at)
	if err == nil {
		k.at = next
	}
	return err
}

// uncertain returns the error of a change that was sent. Unless the agent has refused it, it may have been made.
func (k *call) uncertain(ctx context.Context, err error) error {
	if errors.Is(context.Cause(ctx), ErrSilence) {
		err = errNoResponse
	}
	err = k.member().failed(err)
	if !Lost(err) {
		return err
	}
	return &advice.Problem{
		What: k.c.Explain(err).Error(),
		Err:  err,
		Hint: "The change may have been made anyway, so it was not sent again. To check, run: " + checkCommand(k.method),
	}
}

// offerOthers explains why a call about one agent did not go to another member.
func (c *Client) offerOthers(err error) error {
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

// answered reports whether an error is the answer of an agent, and not that of a failed connection.
func answered(err error) bool {
	call, ok := errors.AsType[*callerr.Error](err)
	return ok && call.Answered()
}

// answerStream is a call with one request and a stream of answers. It opens when the request is sent, since that
// decides where the call may go.
type answerStream struct {
	grpc.ClientStream // of the latest attempt

	c      *Client
	ctx    context.Context
	desc   *grpc.StreamDesc
	method string
	opts   []grpc.CallOption

	call     *call
	done     func() // ends the latest attempt
	received bool
}

// SendMsg implements grpc.ClientStream.
func (s *answerStream) SendMsg(req any) (err error) {
	if s.call, err = s.c.begin(s.ctx, s.method, req); err != nil {
		return err
	}
	return s.open()
}

// CloseSend implements grpc.ClientStream. gRPC closes the sending side with the only request.
func (s *answerStream) CloseSend() error { return nil }

func (s *answerStream) open() error {
	for {
		attempt, done := s.call.attempt(s.ctx)
		stream, err := s.call.member().conn.NewStream(attempt, s.desc, s.method, s.opts...)
		if err == nil {
			s.ClientStream = stream
			s.done = done
			return stream.SendMsg(s.call.request()) // a broken connection shows only in RecvMsg
		}
		done()
		if err := s.call.retry(s.ctx, err); err != nil {
			return err
		}
	}
}

// RecvMsg implements grpc.ClientStream.
func (s *answerStream) RecvMsg(m any) error {
	for {
		err := s.ClientStream.RecvMsg(m)
		if err == nil {
			s.received = true
			return nil
		}
		s.done()
		switch {
		case errors.Is(err, io.EOF):
			return err
		case !s.call.repeatable:
			return s.call.uncertain(s.ctx, err)
		case s.received && !resumable(s.call.req):
			return s.call.failure(s.ctx, err)
		}
		if err := s.call.retry(s.ctx, err); err != nil {
			return err
		}
		if err := s.open(); err != nil {
			return err
		}
	}
}
