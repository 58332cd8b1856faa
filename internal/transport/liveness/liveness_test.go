package liveness_test

import (
	"context"
	"errors"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/fanout-io/fanout/internal/transport/liveness"
)

// slow reads 8,000 bytes a second.
type slow struct{ net.Conn }

func (c slow) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p[:min(len(p), 1000)])
	time.Sleep(time.Duration(n) * time.Second / 8000)
	return n, err
}

// A message that takes two minutes arrives, and the silence after it ends the stream.
func TestCancelIfSilent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const limit = 30 * time.Second
		large := wrapperspb.Bytes(make([]byte, 1<<20))
		l := bufconn.Listen(1 << 10)
		server := grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, s grpc.ServerStream) error {
			if err := s.RecvMsg(new(wrapperspb.BytesValue)); err != nil || liveness.LastProgress(s.Context()).IsZero() {
				return errors.Join(err, errors.New("the server saw no progress"))
			}
			err := s.SendMsg(large)
			<-s.Context().Done()
			return err
		}))
		go func() { _ = server.Serve(liveness.Listener(l)) }()
		defer time.Sleep(time.Second) // a slow read may still be running
		defer server.Stop()
		conn, err := grpc.NewClient("passthrough:///a", grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
				c, err := l.DialContext(ctx)
				return liveness.Conn(slow{c}), err
			}))
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		s, err := conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, "/a/b")
		if err != nil {
			t.Fatal(err)
		}
		silent := liveness.CancelIfSilent(s.Context(), limit, cancel)
		if err := errors.Join(s.SendMsg(large), s.RecvMsg(new(wrapperspb.BytesValue))); err != nil {
			t.Fatal(err)
		}
		began := time.Now()
		if err := s.RecvMsg(new(wrapperspb.BytesValue)); !silent() || time.Since(began) > limit {
			t.Errorf("silent=%v after %s: %v", silent(), time.Since(began), err)
		}
	})
}
