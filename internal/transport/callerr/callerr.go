// Package callerr preserves the cause of a failed gRPC call as a typed error.
//
// gRPC reports a refused connection or an untrusted certificate only as text inside a status, so errors.As can't
// find the original error. A connection that uses Options records why it fails, and its calls return an *Error with
// that cause. The code, the message and the details of the status are unchanged.
package callerr

import (
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/stats"
	"google.golang.org/grpc/status"
)

var (
	// ErrClosed means that the server closed a connection before it sent anything.
	ErrClosed = errors.New("the connection was closed without an answer")
	// ErrLost means that a connection broke after it had been used.
	ErrLost = errors.New("the connection was lost")
	// ErrSilent means that the server accepted a connection and sent nothing in time.
	ErrSilent = errors.New("no answer on the connection")
	// ErrProtocol means that the server doesn't speak HTTP/2, so it is not a gRPC server.
	ErrProtocol = errors.New("the server does not speak HTTP/2")
)

// Error is the error of a gRPC call, together with the cause if its connection has failed.
type Error struct {
	err      error // the error that gRPC has returned
	cause    error
	answered bool
}

// Error returns the text of gRPC's error.
func (e *Error) Error() string { return e.err.Error() }

// GRPCStatus returns the status of the call. It lets the functions of package status handle an *Error.
func (e *Error) GRPCStatus() *status.Status { return status.Convert(e.err) }

// Unwrap returns gRPC's error. The cause is deliberately not part of the chain of errors. Otherwise a
// connection attempt that timed out would look like a call that timed out.
func (e *Error) Unwrap() error { return e.err }

// WasAnswered reports whether the server has sent the status. Otherwise gRPC has made it on this side.
func (e *Error) WasAnswered() bool { return e.answered }

// Cause returns why the connection failed. It returns nil if the connection did not fail, or if the cause is
// unknown.
func (e *Error) Cause() error { return e.cause }

// Dialer connects to an address. It has the signature that grpc.WithContextDialer requires.
type Dialer = func(ctx context.Context, addr string) (net.Conn, error)

// Options returns the options for a grpc.ClientConn that uses dial and creds, and records why its connections
// fail. The calls of that ClientConn then fail with an *Error.
//
// Call Options once for each ClientConn, and give each ClientConn only one address.
func Options(dial Dialer, creds credentials.TransportCredentials) []grpc.DialOption {
	failures := &failureLog{}
	return []grpc.DialOption{
		grpc.WithContextDialer(failures.wrapDialer(dial)),
		grpc.WithTransportCredentials(&recordingCredentials{creds, failures}),
		grpc.WithStatsHandler(answerTracker{}),
		grpc.WithChainUnaryInterceptor(failures.interceptUnary),
		grpc.WithChainStreamInterceptor(failures.interceptStream),
	}
}

// failureLog records the latest connection failure of one ClientConn. The ClientConn makes one connection
// attempt after another, and the attempts are numbered from 1. A call notes the current attempt when it
// starts, so that it does not report the failure of an older connection.
type failureLog struct {
	mu          sync.Mutex
	lastAttempt int   // the number of the latest connection attempt
	lastFailed  int   // the number of the latest attempt that has failed
	cause       error // why the attempt lastFailed has failed
}

// beginAttempt returns the number for a new connection attempt.
func (l *failureLog) beginAttempt() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lastAttempt++
	return l.lastAttempt
}

// currentAttempt returns the number of the latest attempt. A new call may use that connection, but it may also
// have failed already.
func (l *failureLog) currentAttempt() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.lastAttempt
}

// recordFailure records why an attempt has failed. Only the first cause of an attempt is kept, because later
// errors are its consequences.
func (l *failureLog) recordFailure(attempt int, cause error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if attempt > l.lastFailed {
		l.lastFailed = attempt
		l.cause = cause
	}
}

// causeSince returns the cause of the latest failure. It returns nil if neither the given attempt nor a later
// one has failed.
func (l *failureLog) causeSince(attempt int) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.lastFailed < attempt {
		return nil
	}
	return l.cause
}

// wrapDialer returns a Dialer that begins a new attempt for each dial, and records its failure.
func (l *failureLog) wrapDialer(dial Dialer) Dialer {
	return func(ctx context.Context, addr string) (net.Conn, error) {
		attempt := l.beginAttempt()
		conn, err := dial(ctx, addr)
		// A dial is canceled when the ClientConn is closed, which is not a failure.
		if err != nil && !errors.Is(err, context.Canceled) {
			l.recordFailure(attempt, err)
		}
		return conn, err
	}
}

// recordingCredentials wraps transport credentials. It records failed handshakes, and watches the connection
// after a successful one.
type recordingCredentials struct {
	credentials.TransportCredentials
	failures *failureLog
}

// ClientHandshake implements credentials.TransportCredentials.
func (r *recordingCredentials) ClientHandshake(ctx context.Context, authority string,
	raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	attempt := r.failures.currentAttempt()
	conn, info, err := r.TransportCredentials.ClientHandshake(ctx, authority, raw)
	if err != nil {
		r.failures.recordFailure(attempt, &HandshakeError{err})
		return nil, nil, err
	}

	watched := &watchedConn{
		Conn:       conn,
		failures:   r.failures,
		attempt:    attempt,
		readFailed: make(chan struct{}),
	}
	return watched, info, nil
}

// Clone implements credentials.TransportCredentials.
func (r *recordingCredentials) Clone() credentials.TransportCredentials {
	return &recordingCredentials{r.TransportCredentials.Clone(), r.failures}
}

// watchedConn is a connection that records why it has ended. One goroutine reads from it, and another one
// writes to it.
type watchedConn struct {
	net.Conn
	failures *failureLog
	attempt  int // the number of the attempt that has made this connection

	hasReceived  bool // the server has sent at least one byte
	bytesChecked int  // the bytes that checkProtocol has looked at

	readFailedOnce sync.Once
	readFailed     chan struct{} // closed after the first error of Read
}

// alertTimeout is how long a failed Write waits for Read to fail, too. A server that refuses a certificate
// sends a TLS alert and closes the connection. Without this wait, gRPC would close the connection after the
// failed Write, and the alert would never be read.
const alertTimeout = 100 * time.Millisecond

// The first frame that an HTTP/2 server sends is always a SETTINGS frame. These are its type, and the offset
// of the type within a frame.
const (
	settingsFrameType = 4
	frameTypeOffset   = 3
)

// Read implements net.Conn.
func (w *watchedConn) Read(p []byte) (int, error) {
	n, err := w.Conn.Read(p)
	if n > 0 {
		w.hasReceived = true
		w.checkProtocol(p[:n])
	}

	if err != nil {
		if cause := w.causeOf(err); cause != nil {
			w.failures.recordFailure(w.attempt, cause)
		}
		w.readFailedOnce.Do(func() { close(w.readFailed) })
	}
	return n, err
}

// checkProtocol records ErrProtocol if the server's first frame is not a SETTINGS frame. received has the bytes
// of one Read. The start of that frame may arrive in several reads.
func (w *watchedConn) checkProtocol(received []byte) {
	if w.bytesChecked > frameTypeOffset {
		return // An earlier Read had the frame's type.
	}

	typeIndex := frameTypeOffset - w.bytesChecked
	if typeIndex < len(received) && received[typeIndex] != settingsFrameType {
		w.failures.recordFailure(w.attempt, ErrProtocol)
	}
	w.bytesChecked += len(received)
}

// Write implements net.Conn. After a failure, it gives Read time to find the cause. See alertTimeout.
func (w *watchedConn) Write(p []byte) (int, error) {
	n, err := w.Conn.Write(p)
	if err != nil && !errors.Is(err, net.ErrClosed) {
		timer := time.NewTimer(alertTimeout)
		defer timer.Stop()
		select {
		case <-w.readFailed:
		case <-timer.C:
		}
		// This has no effect if Read has already recorded a more exact cause.
		w.failures.recordFailure(w.attempt, ErrLost)
	}
	return n, err
}

// causeOf converts an error of Read to the cause of the failure. It returns nil if this side has closed a
// working connection on purpose.
func (w *watchedConn) causeOf(err error) error {
	var remote *net.OpError
	if errors.As(err, &remote) && remote.Op == "remote error" {
		return remote // The server has sent a TLS alert.
	}

	closedByThisSide := errors.Is(err, net.ErrClosed)
	switch {
	case closedByThisSide && !w.hasReceived:
		return ErrSilent // gRPC closes a connection on which nothing arrives in time.
	case closedByThisSide:
		return nil
	case !w.hasReceived:
		return ErrClosed
	}
	return ErrLost
}

// callState records whether the server has ended a call with a status. It is reset when gRPC retries the call.
// The interceptors put it into the call's context, answerTracker sets it, and addCause reads it.
type callState struct{ answered atomic.Bool }

// callKey is the context key for the *callState of a call.
type callKey struct{}

// answerTracker is a stats.Handler that records which calls the server has answered. A call receives trailers
// only if the server itself ends it.
type answerTracker struct{}

func (answerTracker) TagRPC(ctx context.Context, _ *stats.RPCTagInfo) context.Context { return ctx }

func (answerTracker) HandleRPC(ctx context.Context, s stats.RPCStats) {
	c, ok := ctx.Value(callKey{}).(*callState)
	if !ok {
		return
	}

	switch s.(type) {
	case *stats.Begin:
		c.answered.Store(false)
	case *stats.InTrailer:
		c.answered.Store(true)
	}
}

func (answerTracker) TagConn(ctx context.Context, _ *stats.ConnTagInfo) context.Context { return ctx }

func (answerTracker) HandleConn(context.Context, stats.ConnStats) {}

// addCause wraps the error of a call in an *Error. attempt is the connection attempt that was current when the
// call started. io.EOF and errors without a gRPC status are returned unchanged.
func (l *failureLog) addCause(err error, c *callState, attempt int) error {
	if err == nil || errors.Is(err, io.EOF) {
		return err
	}
	if _, ok := status.FromError(err); !ok {
		return err
	}
	if c.answered.Load() {
		return &Error{err: err, answered: true}
	}

	cause := l.causeSince(attempt)
	if cause == nil && status.Code(err) == codes.Unavailable {
		// A new attempt may just have begun, while gRPC still reports the failure of the previous attempt. So
		// use the cause of that previous attempt.
		cause = l.causeSince(attempt - 1)
	}
	return &Error{err: err, cause: cause}
}

// interceptUnary is a grpc.UnaryClientInterceptor that adds the cause to the error of a call.
func (l *failureLog) interceptUnary(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn,
	invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
	c := &callState{}
	attempt := l.currentAttempt()
	err := invoke(context.WithValue(ctx, callKey{}, c), method, req, reply, cc, opts...)
	return l.addCause(err, c, attempt)
}

// interceptStream is a grpc.StreamClientInterceptor that adds the cause to all errors of a stream.
func (l *failureLog) interceptStream(ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string,
	open grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	c := &callState{}
	attempt := l.currentAttempt()
	s, err := open(context.WithValue(ctx, callKey{}, c), desc, cc, method, opts...)
	if err != nil {
		return nil, l.addCause(err, c, attempt)
	}

	addCause := func(err error) error { return l.addCause(err, c, attempt) }
	return &stream{ClientStream: s, addCause: addCause}, nil
}

// stream adds the cause to the errors of a stream.
type stream struct {
	grpc.ClientStream
	addCause func(error) error
}

func (s *stream) SendMsg(m any) error { return s.addCause(s.ClientStream.SendMsg(m)) }

func (s *stream) RecvMsg(m any) error { return s.addCause(s.ClientStream.RecvMsg(m)) }
