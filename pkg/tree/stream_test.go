package tree

import (
	"context"
	"errors"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/peer"

	"github.com/fanout-io/fanout/internal/transport/liveness"
)

// A stream lives while a large message arrives. Pings alone don't keep it alive.
func TestLiveStream_CountsBytes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near, far := net.Pipe()
		defer far.Close()
		conn := liveness.Conn(near)
		go func() { _, _ = io.Copy(io.Discard, conn) }()
		h := newLiveStream(peer.NewContext(t.Context(), &peer.Peer{LocalAddr: conn.LocalAddr()}))
		go h.cancelWhenSilent(Timeouts{}.withDefaults().Silence)
		send := func(bytesPerSecond int, d time.Duration) {
			for range d / time.Second {
				_, _ = far.Write(make([]byte, bytesPerSecond))
				time.Sleep(time.Second)
			}
		}
		send(8000, 5*time.Minute)
		if err := context.Cause(h.ctx); err != nil {
			t.Fatal(err)
		}
		send(4, 50*time.Second)
		if err := context.Cause(h.ctx); !errors.Is(err, errSilent) {
			t.Errorf("after 50 seconds of pings: %v", err)
		}
	})
}
