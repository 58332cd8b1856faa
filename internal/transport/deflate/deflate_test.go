package deflate_test

import (
	"bytes"
	"context"
	"crypto/rand"
	"net"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/stats"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/fanout-io/fanout/internal/transport/deflate"
)

func TestMain(m *testing.M) {
	deflate.Register()
	m.Run()
}

// sizes notes the sizes on the wire of the last request and the last response.
type sizes struct{ sent, received atomic.Int64 }

func (*sizes) TagRPC(ctx context.Context, _ *stats.RPCTagInfo) context.Context   { return ctx }
func (*sizes) TagConn(ctx context.Context, _ *stats.ConnTagInfo) context.Context { return ctx }
func (*sizes) HandleConn(context.Context, stats.ConnStats)                       {}

func (s *sizes) HandleRPC(_ context.Context, e stats.RPCStats) {
	switch e := e.(type) {
	case *stats.OutPayload:
		s.sent.Store(int64(e.CompressedLength))
	case *stats.InPayload:
		s.received.Store(int64(e.CompressedLength))
	}
}

// TestConn: messages arrive whole in both directions, none grows, and none may expand beyond the server's limit.
func TestConn(t *testing.T) {
	const limit = 1 << 20
	l, wire := bufconn.Listen(1<<16), &sizes{}
	server := grpc.NewServer(grpc.MaxRecvMsgSize(limit), grpc.UnknownServiceHandler(func(_ any, s grpc.ServerStream) error {
		m := &wrapperspb.BytesValue{}
		if err := s.RecvMsg(m); err != nil {
			return err
		}
		return s.SendMsg(m)
	}))
	go func() { _ = server.Serve(l) }() // it ends with an error when it is stopped
	defer server.Stop()
	conn, err := grpc.NewClient("passthrough:///echo", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithStatsHandler(wire),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return l.DialContext(ctx) }))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	echo := func(m proto.Message) (proto.Message, error) {
		back := &wrapperspb.BytesValue{}
		return back, deflate.Conn(conn).Invoke(t.Context(), "/test/Echo", m, back)
	}
	random := make([]byte, 5000)
	_, _ = rand.Read(random)
	for name, c := range map[string]struct {
		data   []byte
		shrink int // by this factor at least
	}{
		"empty": {nil, 1}, "tiny": {[]byte{0}, 1}, "random": {random, 1},
		"text": {bytes.Repeat([]byte("connection refused "), 10_000), 50},
	} {
		m := wrapperspb.Bytes(c.data)
		if back, err := echo(m); err != nil || !proto.Equal(back, m) {
			t.Errorf("%s does not come back whole: %v", name, err)
		}
		if most := int64(proto.Size(m) / c.shrink); wire.sent.Load() > most || wire.received.Load() > most {
			t.Errorf("%s: %d and %d bytes, want at most %d", name, wire.sent.Load(), wire.received.Load(), most)
		}
	}
	if _, err := echo(wrapperspb.Bytes(make([]byte, 2*limit))); status.Code(err) != codes.ResourceExhausted {
		t.Errorf("a message above the limit: %v", err)
	}
}
