package client

import (
	"context"
	"errors"
	"io"
	"time"

	"google.golang.org/grpc"

	"github.com/fanout-io/fanout/internal/text/advice"
)

// Silence is how long a connected agent may take to respond.
const Silence = 30 * time.Second

// ErrSilence means that an agent is connected but doesn't respond.
var ErrSilence = errors.New("no answer")

// Call calls a method of the agent. It returns ErrSilence if the answer takes longer than Silence.
func Call[Req, Resp any](ctx context.Context,
	method func(context.Context, *Req, ...grpc.CallOption) (*Resp, error), req *Req,
) (*Resp, error) {
	return CallWithin(ctx, Silence, method, req)
}

// CallWithin is Call with another limit.
func CallWithin[Req, Resp any](ctx context.Context, limit time.Duration,
	method func(context.Context, *Req, ...grpc.CallOption) (*Resp, error), req *Req,
) (*Resp, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, limit, ErrSilence)
	defer cancel()
	r, err := method(ctx, req)
	return r, silent(ctx, err)
}

// Invoke is Call for a method that is given by its full name.
func (c *Client) Invoke(ctx context.Context, method string, req, resp any) error {
	ctx, cancel := context.WithTimeoutCause(ctx, Silence, ErrSilence)
	defer cancel()
	return silent(ctx, router{c}.Invoke(ctx, method, req, resp))
}

// One returns the answer of a method that can watch, for a request that does not.
func One[Req, Resp any](ctx context.Context,
	method func(context.Context, *Req, ...grpc.CallOption) (grpc.ServerStreamingClient[Resp], error), req *Req,
) (answer *Resp, err error) {
	err = Each(ctx, Silence, method, req, func(r *Resp) error {
		answer = r
		return nil
	})
	return answer, err
}

// Each calls a method that answers with a stream, and calls f for each message. It returns ErrSilence if a
// message takes longer than limit; 0 means no limit.
func Each[Req, Resp any](ctx context.Context, limit time.Duration,
	method func(context.Context, *Req, ...grpc.CallOption) (grpc.ServerStreamingClient[Resp], error), req *Req,
	f func(*Resp) error,
) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	if limit > 0 {
		timer := time.AfterFunc(limit, func() { cancel(ErrSilence) })
		defer timer.Stop()
		inner := f
		f = func(m *Resp) error {
			timer.Stop() // don't count the time that f takes
			defer timer.Reset(limit)
			return inner(m)
		}
	}
	stream, err := method(ctx, req)
	if err != nil {
		return silent(ctx, err)
	}
	for {
		m, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return silent(ctx, err)
		}
		if err := f(m); err != nil {
			return err
		}
	}
}

// silent replaces the error of a call that was canceled because the agent did not respond.
func silent(ctx context.Context, err error) error {
	explained := errors.As(err, new(*advice.Problem))
	if err != nil && !explained && errors.Is(context.Cause(ctx), ErrSilence) {
		return ErrSilence
	}
	return err
}
