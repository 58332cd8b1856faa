package tree_test

import (
	"context"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/wait"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// A child attaches although every answer takes longer than a call may.
func TestAttach_BehindALongQueue(t *testing.T) { inWorld(t, testAttachBehindALongQueue) }

func testAttachBehindALongQueue(t *testing.T) {
	f := newFabric(t)
	f.group("hq", []string{"hq-a"})
	gd := f.group("hq/gd", []string{"gd-a"}, "hq-a")[0]
	gd.cfg.Timeouts.Call = 500 * time.Millisecond
	gd.cfg.Dial = func(ctx context.Context, addr string) (grpc.ClientConnInterface, error) {
		if err := wait.For(ctx, 600*time.Millisecond); err != nil {
			return nil, err
		}
		return gd.dial(ctx, addr)
	}
	f.start("hq-a", "gd-a")
	until(t, "it is attached", func() bool { return gd.node.Roster().Parent == "hq" })
}

// A link that breaks often must be able to carry the first message of records.
func TestAttach_BeginsWithASmallMessage(t *testing.T) { inWorld(t, testAttachBeginsWithASmallMessage) }

func testAttachBeginsWithASmallMessage(t *testing.T) {
	f := newFabric(t)
	hq := f.group("hq", []string{"hq-a"})
	f.start("hq-a")
	founded(t, root(t, hq))
	hq[0].publishMany(500)
	conn, err := hq[0].dialTest(hq[0].cfg.FabricAdvertise)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	stream, err := treev1.NewTreeServiceClient(conn).Attach(ctx)
	if err != nil {
		t.Fatal(err)
	}
	all := &catalogv1.Scope{AnyOf: []*catalogv1.Subscription{{Repositories: []string{"**"}}}}
	err = stream.Send(&treev1.AttachRequest{Kind: &treev1.AttachRequest_Hello{
		Hello: &treev1.Hello{Group: "hq/gd", Site: "gd-a", Demand: all}}})
	var resp *treev1.AttachResponse
	for err == nil && len(resp.GetRecords().GetRecords()) == 0 {
		resp, err = stream.Recv()
	}
	if size := proto.Size(resp); err != nil || size > 20<<10 {
		t.Errorf("the first records have %d bytes: %v", size, err)
	}
}
