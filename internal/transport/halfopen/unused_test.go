package halfopen_test

import (
	"net"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fanout-io/fanout/internal/transport/halfopen"
)

// pipes is a listener in memory.
type pipes struct {
	dialled chan net.Conn
	closed  chan struct{}
}

func (p *pipes) Accept() (net.Conn, error) {
	select {
	case c := <-p.dialled:
		return c, nil
	case <-p.closed:
		return nil, net.ErrClosed
	}
}

func (p *pipes) Close() error   { close(p.closed); return nil }
func (p *pipes) Addr() net.Addr { return &net.UnixAddr{} }

// TestUnused: a connection that never carried a request does not delay the shutdown.
func TestUnused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server := &http.Server{Handler: http.NotFoundHandler()}
		halfopen.CloseUnused(server)
		l := &pipes{dialled: make(chan net.Conn), closed: make(chan struct{})}
		go func() { _ = server.Serve(l) }()
		near, far := net.Pipe()
		defer near.Close()
		l.dialled <- far
		synctest.Wait()
		begin := time.Now()
		if err := server.Shutdown(t.Context()); err != nil {
			t.Error(err)
		}
		if took := time.Since(begin); took > time.Second { // the bubble's clock
			t.Errorf("it stopped after %s", took)
		}
	})
}
