package client

import (
	"context"
	"errors"
	"io"
	"time"

	"google.golang.org/grpc"

	"github.com/fanout-io/fanout/internal/text/advice"
)

// ResponseTimeout is how long a connected agent may take to respond.
const ResponseTimeout = 30 * time.Second

// ErrNoAnswer means that an agent is connected but doesn't respond.
var ErrNoAnswer = errors.New("no answer")

// Call calls a unary method of the agent. It returns ErrNoAnswer if the answer takes longer than
// ResponseTimeout.
func Call[Req, Resp any](ctx context.Context,
	method func(context.Context, *Req, ...grpc.CallOption) (*Resp, error), req *Req,
) (*Resp, error) {
	return CallWithin(ctx, ResponseTimeout, method, req)
}

// CallWithin is like Call, but waits for the given timeout instead of ResponseTimeout.
func CallWithin[Req, Resp any](ctx context.Context, timeout time.Duration,
	method func(context.Context, *Req, ...grpc.CallOption) (*Resp, error), req *Req,
) (*Resp, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, ErrNoAnswer)
	defer cancel()

	resp, err := method(ctx, req)
	return resp, mapNoAnswer(ctx, err)
}

// Invoke is like Call, but takes the full gRPC name of the method, and decodes the answer into resp.
func (c *Client) Invoke(ctx context.Context, method string, req, resp any) error {
	ctx, cancel := context.WithTimeoutCause(ctx, ResponseTimeout, ErrNoAnswer)
	defer cancel()
	return mapNoAnswer(ctx, router{client: c}.Invoke(ctx, method, req, resp))
}

// ReceiveOne calls a streaming method and returns its last message. It is meant for a method that can watch
// for changes, with a request that asks for no watch and so gets a single answer.
func ReceiveOne[Req, Resp any](ctx context.Context,
	method func(context.Context, *Req, ...grpc.CallOption) (grpc.ServerStreamingClient[Resp], error), req *Req,
) (answer *Resp, err error) {
	err = ReceiveEach(ctx, ResponseTimeout, method, req, func(r *Resp) error {
		answer = r
		return nil
	})
	return answer, err
}

// ReceiveEach calls a streaming method, and passes each message to handle. It stops at the first error of
// handle, and returns that error. It returns ErrNoAnswer if a message takes longer than timeout. A timeout of
// 0 means no limit.
func ReceiveEach[Req, Resp any](ctx context.Context, timeout time.Duration,
	method func(context.Context, *Req, ...grpc.CallOption) (grpc.ServerStreamingClient[Resp], error), req *Req,
	handle func(*Resp) error,
) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	if timeout > 0 {
		timer := time.AfterFunc(timeout, func() { cancel(ErrNoAnswer) })
		defer timer.Stop()
		handle = withTimerRestart(handle, timer, timeout)
	}

	stream, err := method(ctx, req)
	if err != nil {
		return mapNoAnswer(ctx, err)
	}

	for {
		msg, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return mapNoAnswer(ctx, err)
		}
		if err := handle(msg); err != nil {
			return err
		}
	}
}

// withTimerRestart returns a handler that stops timer while handle runs, and restarts it afterwards. So each
// message gets the full timeout, and the time that handle takes does not count against the agent.
func withTimerRestart[Resp any](handle func(*Resp) error, timer *time.Timer, timeout time.Duration) func(*Resp) error {
	return func(msg *Resp) error {
		timer.Stop()
		defer timer.Reset(timeout)
		return handle(msg)
	}
}

// mapNoAnswer returns ErrNoAnswer in place of err if the call was canceled because the agent did not respond.
func mapNoAnswer(ctx context.Context, err error) error {
	if err == nil {
		return nil
	}
	if _, isExplained := errors.AsType[*advice.Error](err); isExplained {
		return err // It already tells the user what has happened.
	}
	if errors.Is(context.Cause(ctx), ErrNoAnswer) {
		return ErrNoAnswer
	}
	return err
}
