package tree_test

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// TestDropped_SaysWhy: when a parent ends a child's stream, the child and the parent's health name the cause.
func TestDropped_SaysWhy(t *testing.T) { inWorld(t, testDroppedSaysWhy) }

func testDroppedSaysWhy(t *testing.T) {
	f := newFabric(t)
	hq := f.group("hq", []string{"hq-a"})
	f.start("hq-a")
	root(t, hq)
	conn, err := grpc.NewClient("passthrough:///"+hq[0].cfg.FabricAdvertise, grpc.WithContextDialer(f.dial),
		grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	for i := range 20 {
		stream, err := treev1.NewTreeServiceClient(conn).Attach(ctx)
		if err != nil {
			t.Fatal(err)
		}
		hello := &treev1.Hello{Group: "hq/gd", Site: "gd-a", Demand: &catalogv1.Scope{}}
		health := func(state string) *treev1.AttachRequest {
			u := &treev1.HealthUpdate{Groups: []*treev1.GroupHealth{{Group: "hq/gd", State: state}}}
			return &treev1.AttachRequest{Kind: &treev1.AttachRequest_Health{Health: u}}
		}
		first := &treev1.AttachRequest{Kind: &treev1.AttachRequest_Hello{Hello: hello}}
		for _, m := range []*treev1.AttachRequest{first, health("synced"), health("two\nlines")} {
			if err := stream.Send(m); err != nil {
				t.Fatal(err)
			}
		}
		for err == nil {
			_, err = stream.Recv()
		}
		if status.Code(err) != codes.InvalidArgument || !strings.Contains(err.Error(), "health of group") {
			t.Fatalf("stream %d ended with: %v", i+1, err)
		}
	}
	until(t, "headquarters reports the reason", func() bool {
		return strings.Contains(groupOf(hq[0].node.Health(), "hq/gd").GetReason(), "health of group")
	})
}

// TestHealth_LongReport: a child with very much to report stays attached, and its parent stores the report in
// short.
func TestHealth_LongReport(t *testing.T) { inWorld(t, testHealthLongReport) }

func testHealthLongReport(t *testing.T) {
	f := newFabric(t)
	hq := f.group("hq", []string{"hq-a"})[0]
	hq.cfg.Timeouts.Silence = timeout // this child sends nothing while it writes a long message
	f.start("hq-a")
	founded(t, root(t, []*site{hq}))
	c, err := attachAs(t, hq, "hq/gd", "gd-a")
	if err != nil {
		t.Fatal(err)
	}
	const messages, refs = 6, 1500
	text := strings.Repeat("x", 2000)
	for i := range messages {
		u := &treev1.HealthUpdate{}
		for k := range refs {
			u.Pending = append(u.Pending, &treev1.PendingRef{Site: "gd-a", Repository: "app",
				Tag: fmt.Sprint(i, "-", k), Revision: 1, State: "failed", Reason: text,
				Trouble: &treev1.Trouble{Summary: text, Mend: text, Message: text, Error: text}})
		}
		c.send(&treev1.AttachRequest{Kind: &treev1.AttachRequest_Health{Health: u}})
	}
	c.send(&treev1.AttachRequest{Kind: &treev1.AttachRequest_Health{Health: &treev1.HealthUpdate{
		Sites: []*treev1.SiteHealth{{Site: "gd-a", Group: "hq/gd", State: "syncing",
			PendingTotal: messages * refs}}}}})
	until(t, "the whole report has arrived", func() bool {
		return siteOf(hq.node.Health(), "gd-a").GetPendingTotal() == messages*refs
	})
	size, list := 0, hq.node.PendingAt("gd-a")
	for _, p := range list {
		size += proto.Size(p)
	}
	if len(list) != messages*refs || size > 32<<20 {
		t.Errorf("%d refs are stored with %d MiB", len(list), size>>20)
	}
}
