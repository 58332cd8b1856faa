package integration

import (
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"

	"github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	"github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// gate is a link that can be closed and opened.
type gate struct {
	addr, to string
	mu       sync.Mutex
	shut     bool
	conns    map[net.Conn]bool
}

func newGate(t testing.TB, to string) *gate {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() })
	g := &gate{addr: l.Addr().String(), to: to, conns: map[net.Conn]bool{}}
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			go g.pass(c)
		}
	}()
	return g
}

func (g *gate) pass(c net.Conn) {
	defer c.Close()
	g.mu.Lock()
	shut := g.shut
	g.conns[c] = true
	g.mu.Unlock()
	defer func() {
		g.mu.Lock()
		delete(g.conns, c)
		g.mu.Unlock()
	}()
	if shut {
		return
	}
	up, err := net.Dial("tcp", g.to)
	if err != nil {
		return
	}
	defer up.Close()
	go func() {
		_, _ = io.Copy(up, c)
		_ = up.Close()
	}()
	_, _ = io.Copy(c, up)
}

func (g *gate) set(shut bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.shut = shut
	for c := range g.conns {
		if shut {
			_ = c.Close()
		}
	}
}

type attachStream = grpc.BidiStreamingServer[treev1.AttachRequest, treev1.AttachResponse]

// invalidParent responds to Attach as the test defines.
type invalidParent struct {
	treev1.UnimplementedTreeServiceServer
	calls  atomic.Int64
	answer func(hello *treev1.Hello, stream attachStream) error
}

func (p *invalidParent) Attach(stream attachStream) error {
	defer p.calls.Add(1)
	req, err := stream.Recv()
	if err != nil {
		return err
	}
	return p.answer(req.GetHello(), stream)
}

// serve starts it on a loopback address.
func (p *invalidParent) serve(t testing.TB, options ...grpc.ServerOption) (addr string) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	srv := grpc.NewServer(options...)
	treev1.RegisterTreeServiceServer(srv, p)
	go func() { _ = srv.Serve(l) }()
	t.Cleanup(srv.Stop)
	return l.Addr().String()
}

// welcome returns a correct parent's response to a child.
func welcome(h *treev1.Hello) *treev1.AttachResponse {
	return &treev1.AttachResponse{Kind: &treev1.AttachResponse_Welcome{Welcome: &treev1.Welcome{Group: "hq", Site: "hq-a", Position: h.GetPosition()}}}
}

// record returns a valid record of an image that does not exist.
func record(revision uint64) *catalogv1.Record {
	return &catalogv1.Record{
		Repository: "app/invalid", Tag: fmt.Sprint(revision), Revision: revision, Sum: make([]byte, 16),
		Target: &catalogv1.Descriptor{MediaType: "application/vnd.oci.image.manifest.v1+json", Digest: digestOf([]byte(fmt.Sprint(revision))), Size: 2},
	}
}

func records(h *treev1.Hello, ahead uint64, r *treev1.Records) *treev1.AttachResponse {
	p := h.GetPosition()
	r.Position = &catalogv1.Position{Epoch: p.GetEpoch(), Revision: p.GetRevision() + ahead, Sum: p.GetSum(), Scope: p.GetScope()}
	return &treev1.AttachResponse{Kind: &treev1.AttachResponse_Records{Records: r}}
}

// welcomeThen welcomes the child, sends one more message, and then waits until the child leaves.
func welcomeThen(next func(h *treev1.Hello) *treev1.AttachResponse) func(*treev1.Hello, attachStream) error {
	return func(h *treev1.Hello, stream attachStream) error {
		if err := stream.Send(welcome(h)); err != nil {
			return err
		}
		if err := stream.Send(next(h)); err != nil {
			return err
		}
		<-stream.Context().Done()
		return nil
	}
}

// groupSays waits until a site reports its own group as degraded, with the given words.
func groupSays(t testing.TB, s *site, words ...string) {
	t.Helper()
	eventually(t, fmt.Sprintf("the tree of %s says %q", s.name, words), func() error {
		var tree struct {
			Groups []struct{ Group, State, Reason string }
		}
		out, err := s.getDocument(&tree, "tree", "group", s.group)
		if err != nil {
			return err
		}
		for _, g := range tree.Groups {
			if g.Group == s.group {
				if g.State != "degraded" {
					return fmt.Errorf("%+v", g)
				}
				return checkContains(g.Reason, words...)
			}
		}
		return fmt.Errorf("%s", out)
	})
}

// TestParentSendsHugeMessages: a child refuses them, and its process does not grow. TestInvalidParent in pkg/agent
// has the other kinds of invalid messages.
func TestParentSendsHugeMessages(t *testing.T) {
	t.Parallel()
	hq := start(t, spec{name: "hq-a", group: "hq"})["hq-a"]
	first := push(t, hq, "app/web:1", image(t, 16<<10, 1))
	huge := strings.Repeat("x", 64<<20)
	bad := &invalidParent{answer: welcomeThen(func(h *treev1.Hello) *treev1.AttachResponse {
		r := record(h.GetPosition().GetRevision() + 1)
		r.PublishedBy = huge
		return records(h, 1, &treev1.Records{Records: []*catalogv1.Record{r}})
	})}
	addr, right := bad.serve(t), newGate(t, hq.fabric)
	gd := prepareSite(t, hq, spec{name: "gd-a", group: "hq/gd"})
	gd.parents = []string{addr, right.addr}
	gd.start()
	t.Cleanup(gd.stop)
	waitComplete(t, gd, "app/web", "1", first)

	right.set(true)
	groupSays(t, gd, "not attached to a parent", addr, "larger than max")
	before, calls := gd.memory("VmRSS"), bad.calls.Load()
	eventually(t, "more huge messages", func() error {
		if n := bad.calls.Load() - calls; n < 3 {
			return fmt.Errorf("asked %d times", n)
		}
		return nil
	})
	if after := gd.memory("VmRSS"); after > before+48<<20 {
		t.Errorf("the process grew from %d to %d bytes", before, after)
	}
	waitComplete(t, gd, "app/web", "1", first)

	second := push(t, hq, "app/web:2", image(t, 16<<10, 1))
	right.set(false)
	waitComplete(t, gd, "app/web", "2", second)
	waitSiteState(t, hq, gd.name, "synced")
}
