// This file has virtual time, the network in memory, and addresses, servers and clients in it. In a test that
// inWorld runs, these functions use the network in memory. Elsewhere, such as in benchmarks, they use real
// sockets.

package agent

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"os"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-containerregistry/pkg/v1/remote"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/testing/ramdisk"
	"github.com/fanout-io/fanout/internal/testing/world"
	"github.com/fanout-io/fanout/internal/transport/deflate"
	"github.com/fanout-io/fanout/pkg/agent/internal/testing/agenttest"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/registry"
)

func TestMain(m *testing.M) {
	deflate.Register()
	// All tests share one heap profile. At the default rate it grows past 1 MB, and no longer fits into a bug report.
	runtime.MemProfileRate = 16 << 20
	os.Exit(ramdisk.Tests{M: m}.Run())
}

// inWorld runs a test in virtual time, in a world of its own and in parallel with other tests. The test cannot have
// subtests: see subtestInWorld.
func inWorld(t *testing.T, test func(*testing.T)) {
	t.Parallel()
	cores <- struct{}{}
	defer func() { <-cores }()
	runInWorld(t, test)
}

// cores limits the worlds that run at a time. They never wait in real time, so more would only take more memory.
var cores = make(chan struct{}, runtime.GOMAXPROCS(0))

// inWorldAlone is inWorld for a test that measures the whole process.
//
// It uses one core. Go 1.26 has one context of the race detector for all timers of a bubble, and can crash when two
// threads fire them at once. That is likely only while no other world keeps the second core busy.
func inWorldAlone(t *testing.T, test func(*testing.T)) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	runInWorld(t, test)
}

func runInWorld(t *testing.T, test func(*testing.T)) {
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(time.Second) }) // a server of net/http lingers after it has closed a connection
		n := &network{world: world.New(t, 1)}
		n.home = n.addHost()
		networks.Store(t, n)
		t.Cleanup(func() { networks.Delete(t) })
		test(t)
	})
}

// subtestInWorld is t.Run for a subtest that has a world of its own.
func subtestInWorld(t *testing.T, name string, test func(*testing.T)) {
	t.Run(name, func(t *testing.T) { inWorld(t, test) })
}

// network is the world of one test. Clients, and servers that need no link, share its home host.
type network struct {
	world *world.World
	home  *world.Host
	hosts sync.Map      // *world.Host by IP address
	taken atomic.Uint32 // numbers for ports and hosts
}

// networks has the *network of each test that runs in a world.
var networks sync.Map

// networkOf returns nil for a test that uses real sockets.
func networkOf(t testing.TB) *network {
	found, _ := networks.Load(t)
	n, _ := found.(*network)
	return n
}

func (n *network) addHost() *world.Host { return n.addHostAt(fmt.Sprint("host", n.taken.Add(1)), "") }

func (n *network) addHostAt(name, place string) *world.Host {
	h := n.world.Host(name, place)
	n.hosts.Store(h.IP.String(), h)
	return h
}

// newHost returns the IP address of another machine, for a site that uses the default ports. It needs a world.
func newHost(t testing.TB) string { return networkOf(t).addHost().IP.String() }

// freeAddr returns an address at which nothing listens yet.
func freeAddr(t testing.TB) string {
	if n := networkOf(t); n != nil {
		return n.home.Addr(10_000 + int(n.taken.Add(1)))
	}
	return agenttest.FreeAddr()
}

// socket returns a path for fabric.socket. One below t.TempDir can be longer than the system allows.
func socket(t testing.TB) string {
	t.Helper()
	dir, err := os.MkdirTemp("", "")
	must(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	return dir + "/s"
}

// testEnv returns the surroundings of a new process on the home host.
func testEnv(t testing.TB) *env.Env { return envAt(t, "") }

// envAt returns the surroundings of a new process that can listen on an address.
func envAt(t testing.TB, addr string) *env.Env {
	n := networkOf(t)
	if n == nil {
		return env.Real()
	}
	ip, _, _ := net.SplitHostPort(addr)
	if h, ok := n.hosts.Load(ip); ok {
		return h.(*world.Host).Env()
	}
	return n.home.Env()
}

func parseConfig(t testing.TB, text string) *config.Config {
	t.Helper()
	cfg, err := config.Parse("test.yaml", []byte(text), func(string) (string, bool) { return "", false })
	must(t, err)
	return cfg
}

// newAgent creates an agent that is no site of the harness: its configuration comes from a join, or it never runs.
func newAgent(t testing.TB, cfg *config.Config, change ...func(*Options)) *Agent {
	t.Helper()
	opts := Options{Version: "test", Env: envAt(t, cfg.Fabric.Listen)}
	for _, f := range change {
		f(&opts)
	}
	a, err := New(cfg, opts)
	must(t, err)
	return a
}

// run runs an agent or a registry until the test ends or stop is called.
func run(t testing.TB, server interface{ Run(context.Context) error }) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- server.Run(ctx) }()
	stop = sync.OnceFunc(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(stop)
	return stop
}

func listen(t testing.TB) net.Listener {
	t.Helper()
	l, err := testEnv(t).Listen("tcp", freeAddr(t))
	must(t, err)
	return l
}

// serveHTTP serves a handler until the test ends, and returns its URL.
func serveHTTP(t testing.TB, handler http.Handler) string {
	t.Helper()
	l, server := listen(t), &http.Server{Handler: handler}
	go func() { _ = server.Serve(l) }() // it ends with an error when it is closed
	t.Cleanup(func() { _ = server.Close() })
	return "http://" + l.Addr().String()
}

// proxyTo returns a proxy for the server at a URL.
func proxyTo(t testing.TB, direct string) *httputil.ReverseProxy {
	t.Helper()
	target, err := url.Parse(direct)
	must(t, err)
	return &httputil.ReverseProxy{
		Rewrite:   func(r *httputil.ProxyRequest) { r.SetURL(target); r.Out.Host = r.In.Host },
		Transport: transport(t), ErrorLog: log.New(io.Discard, "", 0),
	}
}

// transport returns an HTTP transport whose connections end with the test.
func transport(t testing.TB) *http.Transport {
	tr := testEnv(t).Transport()
	tr.MaxIdleConnsPerHost = 32
	t.Cleanup(tr.CloseIdleConnections)
	return tr
}

// httpClient returns a client that keeps no connections.
func httpClient(t testing.TB) *http.Client {
	tr := testEnv(t).Transport()
	tr.DisableKeepAlives = true
	return &http.Client{Transport: tr}
}

// viaTestNetwork is the option with which package remote reaches the registries of a test.
func viaTestNetwork(t testing.TB) remote.Option { return remote.WithTransport(transport(t)) }

func registryClient(t testing.TB, cfg registry.Config) *registry.Client {
	t.Helper()
	cfg.Env = testEnv(t)
	c, err := registry.New(cfg)
	must(t, err)
	t.Cleanup(c.CloseIdleConnections)
	return c
}

// dialer returns a function that connects to HOST:PORT, or to the path of a socket.
func dialer(t testing.TB) func(context.Context, string) (net.Conn, error) {
	e := testEnv(t)
	return func(ctx context.Context, addr string) (net.Conn, error) {
		if strings.HasPrefix(addr, "/") {
			return e.Dial(ctx, "unix", addr)
		}
		return e.Dial(ctx, "tcp", addr)
	}
}

// dialTLS connects without a certificate, and trusts every server.
func dialTLS(t testing.TB, addr, protocol string) (*tls.Conn, error) {
	raw, err := dialer(t)(t.Context(), addr)
	if err != nil {
		return nil, err
	}
	t.Cleanup(func() { _ = raw.Close() })
	conn := tls.Client(raw, &tls.Config{InsecureSkipVerify: true, NextProtos: []string{protocol}})
	return conn, conn.HandshakeContext(t.Context())
}

// dialGRPC returns a connection that ends with the test. It uses TLS unless conf is nil.
func dialGRPC(t testing.TB, addr string, conf *tls.Config, opts ...grpc.DialOption) *grpc.ClientConn {
	t.Helper()
	creds := insecure.NewCredentials()
	if conf != nil {
		creds = credentials.NewTLS(conf)
	}
	conn, err := grpc.NewClient("passthrough:///"+addr,
		append(opts, grpc.WithTransportCredentials(creds), grpc.WithContextDialer(dialer(t)))...)
	must(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

// expectEnd reads until the other side closes the connection.
func expectEnd(t *testing.T, what string, conn net.Conn) {
	t.Helper()
	must(t, conn.SetReadDeadline(time.Now().Add(time.Minute)))
	_, err := io.Copy(io.Discard, conn)
	if e := net.Error(nil); errors.As(err, &e) && e.Timeout() {
		t.Errorf("%s: the connection is still open", what)
	}
}
