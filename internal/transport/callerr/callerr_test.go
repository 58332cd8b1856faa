package callerr_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"syscall"
	"testing"
	"testing/synctest"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/internal/testing/world"
	"github.com/fanout-io/fanout/internal/transport/callerr"
	"github.com/fanout-io/fanout/internal/transport/callerr/callerrtest"
)

func dial(ctx context.Context, addr string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, "tcp", addr)
}

func connect(t *testing.T, dial callerr.Dialer, addr string,
	creds credentials.TransportCredentials) grpc_health_v1.HealthClient {
	t.Helper()
	conn, err := grpc.NewClient("passthrough:///"+addr, callerr.Options(dial, creds)...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return grpc_health_v1.NewHealthClient(conn)
}

// TestCause: the cause of a call that no server answered is the error of the connection, by its type.
func TestCause(t *testing.T) {
	s := callerrtest.Start(t)
	plain := insecure.NewCredentials()
	encrypted := credentials.NewTLS(&tls.Config{MinVersion: tls.VersionTLS13})
	without := credentials.NewTLS(&tls.Config{RootCAs: s.Roots, MinVersion: tls.VersionTLS13})
	is := func(target error) func(error) bool { return func(err error) bool { return errors.Is(err, target) } }
	for _, tt := range []struct {
		name, addr string
		creds      credentials.TransportCredentials
		want       func(error) bool
	}{
		{"nothing listens", s.Down, plain, is(syscall.ECONNREFUSED)},
		{"it closes at once", s.Closing, plain, is(callerr.ErrClosed)},
		{"a web server", s.Web, plain, is(callerr.ErrProtocol)},
		{"no TLS there", s.Web, encrypted, func(err error) bool {
			return errors.As(err, new(tls.RecordHeaderError)) && errors.As(err, new(*callerr.HandshakeError))
		}},
		{"another authority", s.TLS, encrypted,
			func(err error) bool { return errors.As(err, new(x509.UnknownAuthorityError)) }},
		{"it wants a certificate", s.ClientTLS, without, func(err error) bool {
			var remote *net.OpError
			return errors.As(err, &remote) && remote.Op == "remote error"
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			_, err := connect(t, dial, tt.addr, tt.creds).Check(t.Context(), &grpc_health_v1.HealthCheckRequest{})
			var e *callerr.Error
			if !errors.As(err, &e) || e.WasAnswered() || !tt.want(e.Cause()) {
				t.Errorf("got %v", err)
				if e != nil {
					t.Errorf("cause %T %v, answered %v", e.Cause(), e.Cause(), e.WasAnswered())
				}
			}
			if status.Code(err) != codes.Unavailable {
				t.Errorf("code %v", status.Code(err))
			}
		})
	}
}

// TestCause_Silent: the cause is known when gRPC gives up a connection on which the server sends nothing.
func TestCause_Silent(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := world.New(t, 1)
		server, user := w.Host("server", ""), w.Host("user", "").Env()
		l, err := server.Env().Listen("tcp", server.Addr(7400))
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		dial := func(ctx context.Context, addr string) (net.Conn, error) { return user.Dial(ctx, "tcp", addr) }
		client := connect(t, dial, server.Addr(7400), insecure.NewCredentials())
		_, err = client.Check(t.Context(), &grpc_health_v1.HealthCheckRequest{})
		var e *callerr.Error
		if !errors.As(err, &e) || !errors.Is(e.Cause(), callerr.ErrSilent) {
			t.Errorf("got %v", err)
		}
	})
}

// TestAnswered: a status from the server has no cause on this side, whatever its code is.
func TestAnswered(t *testing.T) {
	t.Parallel()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	refuse := func(context.Context, any, *grpc.UnaryServerInfo, grpc.UnaryHandler) (any, error) {
		return nil, status.Error(codes.Unavailable, "no root now")
	}
	s := grpc.NewServer(grpc.UnaryInterceptor(refuse))
	h := health.NewServer()
	grpc_health_v1.RegisterHealthServer(s, h)
	go func() { _ = s.Serve(l) }()
	t.Cleanup(s.Stop)
	client := connect(t, dial, l.Addr().String(), insecure.NewCredentials())

	_, err = client.Check(t.Context(), &grpc_health_v1.HealthCheckRequest{})
	var e *callerr.Error
	if !errors.As(err, &e) || !e.WasAnswered() || e.Cause() != nil ||
		status.Convert(err).Message() != "no root now" {
		t.Errorf("got %v, %+v", err, e)
	}

	stream, err := client.Watch(t.Context(), &grpc_health_v1.HealthCheckRequest{})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := stream.Recv(); err != nil {
		t.Fatal(err)
	}
	s.Stop() // cuts the stream
	_, err = stream.Recv()
	if e = nil; !errors.As(err, &e) || e.WasAnswered() ||
		!errors.Is(e.Cause(), callerr.ErrLost) && !errors.Is(e.Cause(), syscall.ECONNREFUSED) {
		t.Errorf("a stream that was cut: %v, %+v", err, e)
	}

	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := client.Check(ctx, &grpc_health_v1.HealthCheckRequest{}); status.Code(err) != codes.Canceled {
		t.Errorf("a canceled call: %v", err)
	}
}
