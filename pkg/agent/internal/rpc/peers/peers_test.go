package peers

import (
	"fmt"
	"net"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
)

// unused has addresses to which nothing connects.
func unused(n int) string { return fmt.Sprintf("127.0.0.1:%d", n) }

func TestPeersAreBounded(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	srv := grpc.NewServer()
	go func() { _ = srv.Serve(l) }()
	defer srv.Stop()
	p := NewPeers(nil, nil, "hq", nil, nil)
	defer p.Close()
	inUse, err := p.Conn(t.Context(), l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	c := inUse.(*grpc.ClientConn)
	c.Connect()
	for s := c.GetState(); s != connectivity.Ready; s = c.GetState() {
		if !c.WaitForStateChange(t.Context(), s) {
			t.Fatal("it never connects")
		}
	}
	oldest := unused(1)
	for n := range 4 * maxPeers { // none of them is connected
		if _, err := p.Conn(t.Context(), unused(n+1)); err != nil {
			t.Fatal(err)
		}
	}
	if len(p.conns) != maxPeers {
		t.Errorf("%d connections, want %d", len(p.conns), maxPeers)
	}
	if again, err := p.Conn(t.Context(), l.Addr().String()); err != nil || again != inUse {
		t.Errorf("the one in use was closed: %v", err)
	}
	if p.conns[peerKey{oldest, laneControl}] != nil {
		t.Error("the oldest was kept")
	}
}
