package agent

import (
	"fmt"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"

	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
	"github.com/fanout-io/fanout/pkg/transfer"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

type attachStream = grpc.BidiStreamingServer[treev1.AttachRequest, treev1.AttachResponse]

// invalidParent responds to Attach as a test defines.
type invalidParent struct {
	treev1.UnimplementedTreeServiceServer
	calls  atomic.Int64
	answer func(*treev1.Hello, attachStream) error // nil: bytes that belong to no protocol
}

func (p *invalidParent) Attach(stream attachStream) error {
	defer p.calls.Add(1)
	req, err := stream.Recv()
	if err != nil {
		return err
	}
	return p.answer(req.GetHello(), stream)
}

// serve serves until the test ends.
func (p *invalidParent) serve(t *testing.T, l net.Listener) {
	if p.answer != nil {
		server := grpc.NewServer(transfer.ServerOptions()...)
		treev1.RegisterTreeServiceServer(server, p)
		go func() { _ = server.Serve(l) }() // it ends with an error when it is stopped
		t.Cleanup(server.Stop)
		return
	}
	t.Cleanup(func() { _ = l.Close() })
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			go func() {
				defer c.Close()
				_, _ = c.Write(registrytest.Bytes(1, 64<<10))
				p.calls.Add(1)
			}()
		}
	}()
}

// welcomes sends a valid welcome after a change.
func welcomes(change func(*treev1.Welcome)) func(*treev1.Hello, attachStream) error {
	return func(h *treev1.Hello, s attachStream) error {
		w := &treev1.Welcome{Group: "hq", Site: "s0", Position: h.GetPosition()}
		change(w)
		return s.Send(&treev1.AttachResponse{Kind: &treev1.AttachResponse_Welcome{Welcome: w}})
	}
}

// welcomesThen welcomes the child, sends one more message, and waits until the child leaves.
func welcomesThen(next func(*catalogv1.Position) *treev1.AttachResponse) func(*treev1.Hello, attachStream) error {
	return func(h *treev1.Hello, s attachStream) error {
		if err := welcomes(func(*treev1.Welcome) {})(h, s); err != nil {
			return err
		}
		if err := s.Send(next(h.GetPosition())); err != nil {
			return err
		}
		<-s.Context().Done()
		return nil
	}
}

// sendsRecords welcomes the child, and sends two valid records of images that do not exist after a change.
func sendsRecords(change func(*treev1.Records)) func(*treev1.Hello, attachStream) error {
	return welcomesThen(func(p *catalogv1.Position) *treev1.AttachResponse {
		r := &treev1.Records{Position: &catalogv1.Position{
			Epoch: p.GetEpoch(), Revision: p.GetRevision() + 2, Sum: p.GetSum(), Scope: p.GetScope(),
		}}
		for i := range uint64(2) {
			r.Records = append(r.Records, &catalogv1.Record{
				Repository: "app/invalid", Tag: fmt.Sprint(i), Revision: p.GetRevision() + 1 + i, Sum: make([]byte, 16),
				Target: &catalogv1.Descriptor{
					MediaType: registry.MediaTypeOCIManifest, Digest: registry.DigestOf([]byte{byte(i)}), Size: 2,
				},
			})
		}
		change(r)
		return &treev1.AttachResponse{Kind: &treev1.AttachResponse_Records{Records: r}}
	})
}

// TestInvalidParent: a child names what is wrong with the messages of a parent, keeps what it has, and follows
// another parent when it can reach one.
func TestInvalidParent(t *testing.T) {
	t.Parallel()
	sends := func(m *treev1.AttachResponse) func(*treev1.Hello, attachStream) error {
		return func(_ *treev1.Hello, s attachStream) error { return s.Send(m) }
	}
	for words, answer := range map[string]func(*treev1.Hello, attachStream) error{
		"the parent ended the stream": func(*treev1.Hello, attachStream) error { return nil },

		"no answer": func(_ *treev1.Hello, s attachStream) error { <-s.Context().Done(); return nil },

		"is not a fanout agent": nil,
		"neither a welcome nor a redirect": sends(&treev1.AttachResponse{Kind: &treev1.AttachResponse_Heartbeat{
			Heartbeat: &treev1.Heartbeat{Head: 1 << 60},
		}}),
		"not an address": sends(&treev1.AttachResponse{Kind: &treev1.AttachResponse_Redirect{
			Redirect: &treev1.Redirect{Group: "hq", FabricAddress: "not an address"},
		}}),
		"is not above": welcomes(func(w *treev1.Welcome) { w.Group = "hq/hunan" }),
		"5000 parents": welcomes(func(w *treev1.Welcome) {
			w.Parents = &treev1.Parents{Members: make([]*treev1.ParentMember, 5000)}
		}),
		"records come in revision order": sendsRecords(func(r *treev1.Records) { slices.Reverse(r.Records) }),
		"beyond the position's":          sendsRecords(func(r *treev1.Records) { r.Records[1].Revision += 5 }),
		"a manifest does not match its digest": sendsRecords(func(r *treev1.Records) {
			target := r.Records[0].Target
			r.Manifests = []*transferv1.Manifest{{MediaType: target.MediaType, Digest: target.Digest, Content: []byte("{}")}}
		}),
		"repository": sendsRecords(func(r *treev1.Records) { r.Records[0].Repository = "../../etc" }),
		"after the welcome": welcomesThen(func(*catalogv1.Position) *treev1.AttachResponse {
			return &treev1.AttachResponse{}
		}),
	} {
		subtestInWorld(t, words, func(t *testing.T) { testInvalidParent(t, &invalidParent{answer: answer}, words) })
	}
}

func testInvalidParent(t *testing.T, bad *invalidParent, words string) {
	hq := runTree(t, nil, "hq")["hq"]
	n := networkOf(t)
	site := prepareSites(t, spec{name: "gd-a", group: "hq/gd", parents: []string{hq.Config.Fabric.Listen}})["gd-a"]
	host := site.host
	uplink, addr := n.world.Link(n.home.Name, host.Name), host.Addr(9000)
	l, err := host.Env().Listen("tcp", addr)
	must(t, err)
	bad.serve(t, l)
	site.settings = strings.Replace(site.settings, "parents: [", fmt.Sprintf("parents: [%q, ", addr), 1)
	site.start()
	gd := site.inside()
	first := hq.putArtifact("app/web", "1", nil).GetDigest()
	gd.waitServes("app/web:1", first)

	uplink.Cut()
	eventually(t, "the child names the reason", func() error {
		groups := gd.Node.Health().Groups
		for _, g := range groups {
			says := func(s string) bool { return strings.Contains(g.GetReason(), s) }
			if g.GetState() == "degraded" && says("not attached to a parent") && says(addr) && says(words) {
				return nil
			}
		}
		return fmt.Errorf("it says %v", groups)
	})
	calls := bad.calls.Load()
	until(t, "more invalid messages", func() bool { return bad.calls.Load() >= calls+3 })
	gd.waitServes("app/web:1", first)

	second := hq.putArtifact("app/web", "2", nil, layerWithRightSize([]byte("layer"))).GetDigest()
	uplink.Heal()
	gd.waitServes("app/web:2", second)
	for _, digest := range []string{first, second} {
		if err := gd.checkComplete("app/web", digest); err != nil {
			t.Error(err)
		}
	}
	until(t, "the child is synced", func() bool {
		return overview.FindSite(hq.Node.Health(), "gd-a").GetState() == "synced"
	})
}
