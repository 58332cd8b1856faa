package tree_test

import (
	"context"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// toOlder is a connection to an agent that knows neither the compressor nor Hello.rests.
type toOlder struct {
	grpc.ClientConnInterface
	acks *atomic.Int64 // with a position
}

func (c toOlder) NewStream(ctx context.Context, desc *grpc.StreamDesc, method string,
	opts ...grpc.CallOption) (grpc.ClientStream, error) {
	for _, o := range opts {
		if _, ok := o.(grpc.CompressorCallOption); ok {
			return nil, status.Error(codes.Unimplemented, "grpc: Decompressor is not installed")
		}
	}
	s, err := c.ClientConnInterface.NewStream(ctx, desc, method, opts...)
	return streamToOlder{s, c.acks}, err
}

type streamToOlder struct {
	grpc.ClientStream
	acks *atomic.Int64
}

func (s streamToOlder) SendMsg(m any) error {
	switch req, _ := m.(*treev1.AttachRequest); {
	case req.GetHello() != nil:
		req.GetHello().Rests = false
	case req.GetAck().GetPosition() != nil:
		s.acks.Add(1)
	}
	return s.ClientStream.SendMsg(m)
}

// TestAttach_OlderParent: a parent that can't decompress and does not rest gets plain messages, and a whole
// acknowledgement at each tick.
func TestAttach_OlderParent(t *testing.T) { inWorld(t, testAttachOlderParent) }

func testAttachOlderParent(t *testing.T) {
	f := newFabric(t)
	hq, gd := f.group("hq", []string{"hq-a"})[0], f.group("hq/gd", []string{"gd-a"}, "hq-a")[0]
	var acks atomic.Int64
	gd.cfg.Dial = func(ctx context.Context, addr string) (grpc.ClientConnInterface, error) {
		conn, err := gd.dial(ctx, addr)
		return toOlder{conn, &acks}, err
	}
	f.start("hq-a", "gd-a")
	founded(t, hq)
	hq.publish("app", "v1", "1")
	until(t, "the record arrives", func() bool { return gd.shows("app", "v1", "1") })
	before := acks.Load()
	until(t, "acknowledgements go on", func() bool { return acks.Load() > before+5 })
}
