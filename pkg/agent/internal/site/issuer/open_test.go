package issuer

import (
	"context"
	"crypto/tls"
	"net"
	"path/filepath"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	joinv1 "github.com/fanout-io/fanout/proto/fanout/join/v1"

	"github.com/fanout-io/fanout/internal/transport/alpn"
	"github.com/fanout-io/fanout/pkg/agent/internal/testing/agenttest"
	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/join"
)

// answering answers every renewal.
type answering struct {
	joinv1.UnimplementedJoinServiceServer
}

func (answering) Renew(context.Context, *joinv1.RenewRequest) (*joinv1.RenewResponse, error) {
	return &joinv1.RenewResponse{}, nil
}

// serveOpen serves clients without a certificate, and returns the address and how they connect.
func serveOpen(t *testing.T) (addr string, conf *tls.Config) {
	t.Helper()
	ca := filepath.Join(t.TempDir(), "ca")
	if err := identity.InitCA(ca, "example.com"); err != nil {
		t.Fatal(err)
	}
	id := agenttest.Identity(t, ca, "hq", "hq-a")
	open := NewOpen(id, answering{}, time.Minute)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- open.Run(ctx) }()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	members := grpc.NewServer(grpc.Creds(alpn.Credentials(id.ServerTLS(), open.Port)))
	go func() { _ = members.Serve(l) }()
	t.Cleanup(func() {
		members.Stop()
		cancel()
		<-done
	})
	return l.Addr().String(), id.OpenClientTLS(join.Protocol, join.Related("hq"))
}

// from returns a dialer of a host.
func from(host string) join.Dialer {
	d := &net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(host)}}
	return func(ctx context.Context, addr string) (net.Conn, error) { return d.DialContext(ctx, "tcp", addr) }
}

func asks(size int) func(context.Context, joinv1.JoinServiceClient) (*joinv1.RenewResponse, error) {
	return func(ctx context.Context, c joinv1.JoinServiceClient) (*joinv1.RenewResponse, error) {
		return c.Renew(ctx, &joinv1.RenewRequest{Signature: make([]byte, size)})
	}
}

// TestOpen_Requests: a host that asks too often, or for too much, is refused, and no other one.
func TestOpen_Requests(t *testing.T) {
	t.Parallel()
	addr, conf := serveOpen(t)
	if _, err := join.Ask(t.Context(), from("127.0.0.1"), addr, conf, asks(maxOpenRequestSize)); status.Code(err) != codes.ResourceExhausted {
		t.Errorf("a request that is too large: %v", err)
	}
	_, err := join.Ask(t.Context(), from("127.0.0.1"), addr, conf,
		func(ctx context.Context, c joinv1.JoinServiceClient) (*joinv1.RenewResponse, error) {
			for n := 0; ; n++ {
				if _, err := asks(1)(ctx, c); err != nil {
					if n < openBurst {
						t.Errorf("only %d requests were answered", n)
					}
					return nil, err
				}
			}
		})
	if status.Code(err) != codes.ResourceExhausted {
		t.Errorf("after many requests: %v", err)
	}
	if _, err := join.Ask(t.Context(), from("127.0.0.2"), addr, conf, asks(1)); err != nil {
		t.Errorf("another host: %v", err)
	}
}

// TestOpen_Connections: the number of connections is limited, and a closed one no longer counts.
func TestOpen_Connections(t *testing.T) {
	t.Parallel()
	addr, conf := serveOpen(t)
	var served []net.Conn
	for n := range maxOpenConns + 5 {
		conn, err := tls.Dial("tcp", addr, conf)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		// The server greets each client that it serves.
		if _, err := conn.Read(make([]byte, 1)); err == nil {
			served = append(served, conn)
		} else if n < maxOpenConns {
			t.Fatalf("connection %d: %v", n, err)
		}
	}
	if len(served) != maxOpenConns {
		t.Errorf("%d connections at the same time, want %d", len(served), maxOpenConns)
	}
	for _, c := range served {
		c.Close()
	}
	for {
		_, err := join.Ask(t.Context(), nil, addr, conf, asks(1))
		if err == nil {
			return
		}
		if status.Code(err) != codes.Unavailable || t.Context().Err() != nil {
			t.Fatal(err)
		}
	}
}
