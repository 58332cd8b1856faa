// Package redialtest has a server whose connections die without being closed.
package redialtest

import (
	"context"
	"encoding/pem"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"
)

// Server speaks HTTPS with HTTP/2 on a loopback address, as if behind a TCP load balancer.
type Server struct {
	*httptest.Server
	// CAFile has its certificate.
	CAFile string

	failovers atomic.Int64
}

// New starts a server that ends with the test.
func New(t testing.TB, h http.Handler) *Server {
	t.Helper()
	s := &Server{Server: httptest.NewUnstartedServer(h), CAFile: filepath.Join(t.TempDir(), "ca.crt")}
	s.Listener, s.EnableHTTP2, s.Config.ErrorLog = listener{s.Listener, s}, true, log.New(io.Discard, "", 0)
	s.StartTLS()
	t.Cleanup(func() { s.CloseClientConnections(); s.Close() })
	cert := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.Certificate().Raw})
	if err := os.WriteFile(s.CAFile, cert, 0o600); err != nil {
		t.Fatal(err)
	}
	return s
}

// FailOver makes all open connections silent. New ones work.
func (s *Server) FailOver() { s.failovers.Add(1) }

// Recovers checks that a client works again after a failover. The one call that meets the dead connection gets a short
// time.
func (s *Server) Recovers(t testing.TB, call func(context.Context) error) {
	t.Helper()
	within := func(limit time.Duration) error {
		ctx, cancel := context.WithTimeout(t.Context(), limit)
		defer cancel()
		return call(ctx)
	}
	if err := within(time.Minute); err != nil {
		t.Fatalf("before the failover: %v", err)
	}
	s.FailOver()
	if within(time.Second) == nil {
		return
	}
	if err := within(20 * time.Second); err != nil {
		t.Fatalf("the dead connection is still used: %v", err)
	}
}

type listener struct {
	net.Listener
	s *Server
}

func (l listener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &conn{c, l.s, l.s.failovers.Load()}, nil
}

type conn struct {
	net.Conn
	s    *Server
	born int64
}

func (c *conn) dead() bool { return c.born != c.s.failovers.Load() }

func (c *conn) Read(p []byte) (int, error) {
	for {
		n, err := c.Conn.Read(p)
		if !c.dead() {
			return n, err
		}
		if err != nil {
			return 0, err
		}
	}
}

func (c *conn) Write(p []byte) (int, error) {
	if c.dead() {
		return len(p), nil
	}
	return c.Conn.Write(p)
}
