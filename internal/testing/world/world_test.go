package world_test

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"slices"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/net/nettest"

	"github.com/fanout-io/fanout/internal/testing/world"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// pair is two hosts in different places, the second of which listens.
type pair struct {
	*testing.T
	*world.World
	a, b           *world.Host
	client, server *world.Process
	listener       net.Listener
	link           *world.Link
}

func run(t *testing.T, f func(p *pair)) {
	synctest.Test(t, func(t *testing.T) {
		p := &pair{T: t, World: world.New(t, 1)}
		p.a, p.b, p.link = p.Host("a", "north"), p.Host("b", "south"), p.Link("north", "south")
		p.client, p.server = p.a.Process(), p.b.Process()
		var err error
		p.listener, err = p.server.Env.Listen("tcp", ":80")
		p.is(err, nil)
		f(p)
	})
}

func (p *pair) is(err, want error) {
	p.Helper()
	if !errors.Is(err, want) {
		p.Fatalf("got the error %v, want %v", err, want)
	}
}

func (p *pair) connect() (client, server net.Conn) {
	p.Helper()
	client, err := p.client.Env.Dial(p.Context(), "tcp", "b:80")
	p.is(err, nil)
	server, err = p.listener.Accept()
	p.is(err, nil)
	return client, server
}

func (p *pair) dial() error {
	_, err := p.client.Env.DialWithin(time.Minute)(p.Context(), "tcp", p.b.Addr(80))
	return err
}

// read reads one byte, and waits at most a minute.
func read(c net.Conn) error {
	_ = c.SetReadDeadline(time.Now().Add(time.Minute))
	_, err := c.Read(make([]byte, 1))
	return err
}

func write(c net.Conn) error {
	_, err := c.Write([]byte{1})
	return err
}

func TestConnectionsShareTheRate(t *testing.T) {
	run(t, func(p *pair) {
		p.link.Shape(100_000, 50*time.Millisecond)
		var all sync.WaitGroup
		start := time.Now()
		for seed := range uint64(2) {
			client, server := p.connect()
			sent := registrytest.Bytes(seed, 3_000_000)
			all.Go(func() { _, _ = client.Write(sent); client.Close() })
			all.Go(func() {
				got, err := io.ReadAll(server)
				if took := time.Since(start); err != nil || !slices.Equal(got, sent) || took.Round(time.Second) != time.Minute {
					p.Errorf("got %d bytes after %s: %v", len(got), took, err)
				}
			})
		}
		all.Wait()
		if there, back := p.link.Forward.Bytes(), p.Link("south", "north").Forward.Bytes(); there != 6_000_000 || back != 0 {
			p.Errorf("the link carried %d bytes, and %d back", there, back)
		}
	})
}

func TestWriteWaitsForTheReader(t *testing.T) {
	run(t, func(p *pair) {
		client, server := p.connect()
		p.is(client.SetWriteDeadline(time.Now().Add(time.Second)), nil)
		n, err := client.Write(make([]byte, 5<<20))
		p.is(err, os.ErrDeadlineExceeded)
		p.is(client.Close(), nil)
		p.is(write(client), net.ErrClosed)
		if got, err := io.Copy(io.Discard, server); err != nil || got != int64(n) || n > 2<<20 {
			p.Errorf("wrote %d bytes and read %d: %v", n, got, err)
		}
		p.is(write(server), nil)
		p.is(write(server), syscall.EPIPE)
	})
}

func TestSilence(t *testing.T) {
	run(t, func(p *pair) {
		client, server := p.connect()
		p.Link("a", world.Anywhere).Forward.Silence()
		p.is(errors.Join(write(client), write(server), read(client)), nil)
		p.is(read(server), os.ErrDeadlineExceeded)
		p.is(p.dial(), os.ErrDeadlineExceeded)
		time.AfterFunc(time.Second, p.Link("a", world.Anywhere).Heal)
		p.is(errors.Join(p.dial(), read(server)), nil)
	})
}

func TestCut(t *testing.T) {
	run(t, func(p *pair) {
		client, server := p.connect()
		p.link.Cut()
		p.is(read(client), syscall.ECONNRESET)
		p.is(write(server), syscall.EPIPE)
		p.is(p.dial(), syscall.EHOSTUNREACH)
		p.link.Heal()
		p.is(p.dial(), nil)
	})
}

func TestKill(t *testing.T) {
	run(t, func(p *pair) {
		client, server := p.connect()
		p.server.Kill()
		p.is(write(server), net.ErrClosed)
		p.is(read(client), syscall.ECONNRESET)
		p.is(p.dial(), syscall.ECONNREFUSED)
		_, err := p.server.Env.Listen("tcp", ":80")
		p.is(err, net.ErrClosed)
		_, err = p.b.Env().Listen("tcp", ":80")
		p.is(errors.Join(err, p.dial()), nil)
	})
}

func TestPowerOff(t *testing.T) {
	run(t, func(p *pair) {
		busy, _ := p.connect()
		idle, _ := p.connect()
		p.b.PowerOff()
		p.is(write(busy), nil)
		p.is(read(busy), os.ErrDeadlineExceeded)
		p.is(p.dial(), os.ErrDeadlineExceeded)
		p.b.PowerOn()
		start := time.Now()
		for i, c := range []net.Conn{busy, idle} {
			p.is(read(c), syscall.ECONNRESET)
			if took := time.Since(start); took != time.Duration(i)*15*time.Second {
				p.Errorf("connection %d was reset after %s", i, took)
			}
		}
		p.is(p.dial(), syscall.ECONNREFUSED)
	})
}

func TestAddresses(t *testing.T) {
	run(t, func(p *pair) {
		e := p.server.Env
		_, err := e.Listen("tcp", p.b.Addr(80))
		p.is(err, syscall.EADDRINUSE)
		_, err = e.Listen("tcp", p.a.Addr(80))
		p.is(err, syscall.EADDRNOTAVAIL)
		if _, err = e.Dial(p.Context(), "tcp", "c:80"); !errors.As(err, new(*net.DNSError)) {
			p.Errorf("an unknown name gives %v", err)
		}
		for network, address := range map[string]string{"tcp": "127.0.0.1:0", "unix": "/run/s"} {
			l, err := e.Listen(network, address)
			p.is(err, nil)
			_, err = e.Dial(p.Context(), network, l.Addr().String())
			p.is(err, nil)
		}
		_, err = p.client.Env.Dial(p.Context(), "unix", "/run/s")
		p.is(err, syscall.ECONNREFUSED)
	})
}

func TestRegistry(t *testing.T) {
	run(t, func(p *pair) {
		hooks := make(chan string, 1)
		go http.Serve(p.listener, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { hooks <- r.URL.Path }))
		r := p.a.Registry(harbortest.Config{Knobs: world.Plain, HookURL: "http://b/hook"})
		var moves []string
		r.OnMove(func(ref, digest string) { moves = append(moves, ref+"="+digest) })
		c, img := r.Client(), registrytest.NewImage(1, []byte("layer"))
		registrytest.Push(p, c, "app/web", "v1", img)
		if path := <-hooks; path != "/hook" || !slices.Equal(moves, []string{"app/web:v1=" + img.Manifest.Digest}) {
			p.Errorf("got a webhook at %s and the moves %v", path, moves)
		}
		r.Stop()
		p.is(c.Ping(context.Background()), syscall.ECONNREFUSED)
		r.Start()
		_, err := c.Manifest(p.Context(), "app/web", "v1")
		p.is(err, nil)
		r.Wipe()
		if tags := r.Tags(); len(tags) > 0 || len(moves) > 1 {
			p.Errorf("after Wipe there are the tags %v and the moves %v", tags, moves)
		}
	})
}

// TestConn runs the conformance tests for a net.Conn, which need real time.
func TestConn(t *testing.T) {
	nettest.TestConn(t, func() (client, server net.Conn, stop func(), err error) {
		w := world.New(t, 1)
		p := &pair{T: t, client: w.Host("a", "").Process()}
		p.listener, err = w.Host("b", "").Env().Listen("tcp", ":80")
		client, server = p.connect()
		return client, server, func() { client.Close(); server.Close() }, err
	})
}
