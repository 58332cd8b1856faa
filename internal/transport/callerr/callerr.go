// Package callerr keeps the cause of a failed gRPC call as a typed error.
//
// gRPC reports a refused connection or an untrusted certificate as text inside a status, so errors.As finds
// nothing. The connections that use Options record why they fail, and their calls return an *Error with that
// cause. Everything else about the errors stays as it is: code, message and details.
package callerr

import (
	"context"
	"errors"
	"io"
	"net"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/stats"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/internal/auth/peerid"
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

// Error is the error of a call.
type Error struct {
	err      error // of gRPC
	cause    error
	answered bool
}

// Error returns the text of gRPC's error.
func (e *Error) Error() string { return e.err.Error() }

// GRPCStatus returns the status of the call, for package status.
func (e *Error) GRPCStatus() *status.Status { return status.Convert(e.err) }

// Unwrap returns gRPC's error. The cause is not part of the chain: that a connection attempt timed out
// doesn't mean that the call did.
func (e *Error) Unwrap() error { return e.err }

// Answered reports whether the status is from the server, and not from gRPC on this side.
func (e *Error) Answered() bool { return e.answered }

// Cause returns why the connection failed; nil if it didn't or the cause is unknown.
func (e *Error) Cause() error { return e.cause }

// HandshakeError is a failed TLS handshake.
type HandshakeError struct{ Err error }

func (e *HandshakeError) Error() string { return "TLS handshake: " + e.Err.Error() }

// Unwrap returns the error of the handshake.
func (e *HandshakeError) Unwrap() error { return e.Err }

// CertificateRefused reports whether the server refused the certificate of this side, or that there was none.
func CertificateRefused(err error) bool {
	// From bad_certificate to certificate_unknown, unknown_ca, certificate_required.
	return isAlert(err, 42, 43, 44, 45, 46, 48, 116)
}

// TerminatedText and TerminatedFix explain a handshake for which Terminated is true.
const (
	TerminatedText = "the TLS server there is not an agent; probably an ingress, load balancer or proxy on the way terminates TLS"
	TerminatedFix  = "let it pass TLS through to fabric.listen of the agent (docs/networks.md); if there is none, correct the address"
)

// Terminated reports whether a handshake failed because another TLS server than an agent answered. It has shown a
// certificate without an ID of fanout, or has refused what all agents accept.
func Terminated(err error) bool {
	// protocol_version, unrecognized_name, no_application_protocol.
	return errors.As(err, new(*HandshakeError)) && (errors.Is(err, peerid.ErrInvalid) || isAlert(err, 70, 112, 120))
}

// isAlert reports whether the server has sent one of some TLS alerts. Their numbers are in RFC 8446, section 6.
func isAlert(err error, alerts ...uint64) bool {
	var remote *net.OpError
	if !errors.As(err, &remote) || remote.Op != "remote error" {
		return false
	}
	alert := reflect.ValueOf(remote.Err) // its type is not exported
	return alert.Kind() == reflect.Uint8 && slices.Contains(alerts, alert.Uint())
}

// Dialer connects to an address, as grpc.WithContextDialer wants it.
type Dialer = func(ctx context.Context, addr string) (net.Conn, error)

// Options returns the dialer and the credentials of one grpc.ClientConn, with what records its failures.
// Calls of the connection then fail with an *Error. Use new options for each ClientConn, and one address for
// each.
func Options(dial Dialer, creds credentials.TransportCredentials) []grpc.DialOption {
	l := &link{}
	return []grpc.DialOption{
		grpc.WithContextDialer(l.dialer(dial)),
		grpc.WithTransportCredentials(&recorder{creds, l}),
		grpc.WithStatsHandler(answers{}),
		grpc.WithChainUnaryInterceptor(l.unary),
		grpc.WithChainStreamInterceptor(l.stream),
	}
}

// link records the failures of one ClientConn, which makes one connection after another.
type link struct {
	mu      sync.Mutex
	attempt int // number of the latest connection attempt
	failed  int // number of the latest one that failed
	cause   error
}

func (l *link) begin() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.attempt++
	return l.attempt
}

// current is the latest attempt. It can be the one that a call is going to use, or a failed one.
func (l *link) current() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.attempt
}

// fail records why an attempt failed. The first cause counts: later errors follow from it.
func (l *link) fail(attempt int, cause error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if attempt > l.failed {
		l.failed = attempt
		l.cause = cause
	}
}

// since returns the latest failure of an attempt, or of a later one.
func (l *link) since(attempt int) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.failed < attempt {
		return nil
	}
	return l.cause
}

func (l *link) dialer(dial Dialer) Dialer {
	return func(ctx context.Context, addr string) (net.Conn, error) {
		attempt := l.begin()
		conn, err := dial(ctx, addr)
		if err != nil && !errors.Is(err, context.Canceled) { // else the ClientConn was closed
			l.fail(attempt, err)
		}
		return conn, err
	}
}

// recorder records failed handshakes, and watches the connections that succeed.
type recorder struct {
	credentials.TransportCredentials
	l *link
}

// ClientHandshake implements credentials.TransportCredentials.
func (r *recorder) ClientHandshake(ctx context.Context, authority string,
	raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	attempt := r.l.current()
	conn, info, err := r.TransportCredentials.ClientHandshake(ctx, authority, raw)
	if err != nil {
		r.l.fail(attempt, &HandshakeError{err})
		return nil, nil, err
	}
	return &watched{Conn: conn, l: r.l, attempt: attempt, ended: make(chan struct{})}, info, nil
}

// Clone implements credentials.TransportCredentials.
func (r *recorder) Clone() credentials.TransportCredentials {
	return &recorder{r.TransportCredentials.Clone(), r.l}
}

// watched is a connection that records its end. One goroutine reads from it, and another one writes.
type watched struct {
	net.Conn
	l       *link
	attempt int
	read    int // bytes, as far as they matter
	end     sync.Once
	ended   chan struct{} // closed after the first error of Read
}

// lastWords is how long a failed Write waits for Read. A server that refuses a certificate says so and closes
// the connection. gRPC would close it too after the failed Write, and nobody would read the reason.
const lastWords = 100 * time.Millisecond

// settings is the type of the frame that an HTTP/2 server sends first, and typeAt its place in the frame.
const (
	settings = 4
	typeAt   = 3
)

// Read implements net.Conn.
func (w *watched) Read(p []byte) (int, error) {
	n, err := w.Conn.Read(p)
	if w.read <= typeAt && n > 0 {
		if i := typeAt - w.read; i < n && p[i] != settings {
			w.l.fail(w.attempt, ErrProtocol)
		}
		w.read += n
	}
	if err != nil {
		if cause := w.cause(err); cause != nil {
			w.l.fail(w.attempt, cause)
		}
		w.end.Do(func() { close(w.ended) })
	}
	return n, err
}

// Write implements net.Conn.
func (w *watched) Write(p []byte) (int, error) {
	n, err := w.Conn.Write(p)
	if err != nil && !errors.Is(err, net.ErrClosed) {
		timer := time.NewTimer(lastWords)
		defer timer.Stop()
		select {
		case <-w.ended:
		case <-timer.C:
		}
		w.l.fail(w.attempt, ErrLost) // unless Read knows better
	}
	return n, err
}

// cause returns what the end of the connection means; nil if it was closed on purpose.
func (w *watched) cause(err error) error {
	var remote *net.OpError
	switch {
	case errors.As(err, &remote) && remote.Op == "remote error": // a TLS alert
		return remote
	case errors.Is(err, net.ErrClosed) && w.read == 0: // gRPC closes a connection on which nothing comes
		return ErrSilent
	case errors.Is(err, net.ErrClosed):
		return nil
	case w.read == 0:
		return ErrClosed
	}
	return ErrLost
}

// call is one attempt of a call.
type call struct{ answered atomic.Bool }

type callKey struct{}

// answers notes which calls the server ends itself: only then are there trailers.
type answers struct{}

func (answers) TagRPC(ctx context.Context, _ *stats.RPCTagInfo) context.Context { return ctx }

func (answers) HandleRPC(ctx context.Context, s stats.RPCStats) {
	c, ok := ctx.Value(callKey{}).(*call)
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

func (answers) TagConn(ctx context.Context, _ *stats.ConnTagInfo) context.Context { return ctx }

func (answers) HandleConn(context.Context, stats.ConnStats) {}

// explain adds the cause to the error of a call that began with an attempt.
func (l *link) explain(err error, c *call, attempt int) error {
	if err == nil || errors.Is(err, io.EOF) {
		return err
	}
	if _, ok := status.FromError(err); !ok {
		return err
	}
	if c.answered.Load() {
		return &Error{err: err, answered: true}
	}
	cause := l.since(attempt)
	if cause == nil && status.Code(err) == codes.Unavailable {
		// The next attempt has just begun, and gRPC still reports why the one before it failed.
		cause = l.since(attempt - 1)
	}
	return &Error{err: err, cause: cause}
}

func (l *link) unary(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn,
	invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
	c := &call{}
	attempt := l.current()
	return l.explain(invoke(context.WithValue(ctx, callKey{}, c), method, req, reply, cc, opts...), c, attempt)
}

func (l *link) stream(ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string,
	open grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	c := &call{}
	attempt := l.current()
	s, err := open(context.WithValue(ctx, callKey{}, c), desc, cc, method, opts...)
	if err != nil {
		return nil, l.explain(err, c, attempt)
	}
	return &stream{s, func(err error) error { return l.explain(err, c, attempt) }}, nil
}

// stream adds the cause to the errors of a stream.
type stream struct {
	grpc.ClientStream
	explain func(error) error
}

func (s *stream) SendMsg(m any) error { return s.explain(s.ClientStream.SendMsg(m)) }

func (s *stream) RecvMsg(m any) error { return s.explain(s.ClientStream.RecvMsg(m)) }
