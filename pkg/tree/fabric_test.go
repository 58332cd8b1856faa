package tree_test

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/goleak"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/testing/ramdisk"
	"github.com/fanout-io/fanout/internal/testing/world"
	"github.com/fanout-io/fanout/internal/transport/callerr"
	"github.com/fanout-io/fanout/internal/transport/deflate"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

func TestMain(m *testing.M) {
	deflate.Register()
	goleak.VerifyTestMain(ramdisk.Tests{M: m})
}

const timeout = 2 * time.Minute

// fabric is a tree of groups in one process, connected in memory. Benchmarks and fuzz targets use loopback.
type fabric struct {
	t     testing.TB
	dir   string
	env   *env.Env // listens on all addresses of the fabric
	world *world.World
	hosts sync.Map // *world.Host by IP address
	host  string   // without a world: 127.x.y
	next  int
	sites map[string]*site
	mu    sync.Mutex
}

// site is an agent that can be stopped, killed, wiped and started again.
type site struct {
	f           *fabric
	cfg         tree.Config
	incarnation int
	node        *tree.Node
	reg         *prometheus.Registry
	server      *grpc.Server
	conns       map[string]*grpc.ClientConn
	dials       int // number of dials, guarded by the fabric's lock
	cancel      context.CancelCauseFunc
	done        chan error
	old         bool                  // runs the first release, which has no feature levels
	full        atomic.Bool           // writes to the raft log fail because the disk is full
	fails       func(*tree.Node) bool // makes writes fail depending on the state; set before start
	// The name of its data directory; empty: that of the site.
	disk string
	// Its advertised fabric address; empty: the one at which it listens.
	tells string
	// Maps addresses that this site dials to others; guarded by the fabric's lock.
	detour map[string]string
	// alters changes what this site sends to its children; nil: nothing. Set before start.
	alters func(proto.Message)
}

// inWorld runs a test in virtual time, in parallel with other tests. It cannot have subtests: see subtestInWorld.
func inWorld(t *testing.T, test func(*testing.T)) {
	t.Parallel()
	synctest.Test(t, test)
}

func subtestInWorld(t *testing.T, name string, test func(*testing.T)) {
	t.Run(name, func(t *testing.T) { inWorld(t, test) })
}

func newFabric(t testing.TB) *fabric {
	f := &fabric{t: t, dir: t.TempDir(), sites: map[string]*site{}, env: env.Real(),
		host: fmt.Sprintf("127.%d.%d", 1+rand.N(250), 1+rand.N(250))}
	if _, isTest := t.(*testing.T); isTest {
		f.world = world.New(t, 1)
		f.world.Link(world.Anywhere, world.Anywhere).Shape(0, 500*time.Microsecond) // so time passes while clients are busy
		f.env = f.world.Host("home", "").Env()
		f.env.Listen = func(network, addr string) (net.Listener, error) {
			ip, _, _ := net.SplitHostPort(addr)
			host, _ := f.hosts.Load(ip)
			return host.(*world.Host).Env().Listen(network, addr)
		}
	}
	t.Cleanup(func() {
		var wg sync.WaitGroup
		for _, s := range f.sites {
			wg.Go(func() { s.kill() })
		}
		wg.Wait()
	})
	return f
}

// addr returns an address on a new host.
func (f *fabric) addr(port int) string {
	f.next++
	if f.world == nil {
		return fmt.Sprintf("%s.%d:%d", f.host, f.next, port)
	}
	host := f.world.Host(fmt.Sprint("host", f.next), "")
	f.hosts.Store(host.IP.String(), host)
	return host.Addr(port)
}

func (f *fabric) listen(addr string) (net.Listener, error) { return f.env.Listen("tcp", addr) }

func (f *fabric) dial(ctx context.Context, addr string) (net.Conn, error) {
	return f.env.Dial(ctx, "tcp", addr)
}

func quick() tree.Timeouts {
	return tree.Timeouts{
		Heartbeat: 250 * time.Millisecond, Election: 250 * time.Millisecond, Lease: 200 * time.Millisecond,
		Stream: 150 * time.Millisecond, Silence: 3 * time.Second,
		Call: 3 * time.Second, Backoff: time.Second, Fallback: 500 * time.Millisecond,
		Probe: 200 * time.Millisecond, Settle: 20 * time.Millisecond,
		Demand: 100 * time.Millisecond, Grace: time.Second, Checksum: 500 * time.Millisecond,
	}
}

// group adds a group without starting it. parents are sites.
func (f *fabric) group(path string, names []string, parents ...string) []*site {
	members := map[string]string{}
	for _, name := range names {
		members[name] = f.addr(7401)
	}
	var out []*site
	for _, name := range names {
		host, _, _ := net.SplitHostPort(members[name])
		s := &site{f: f, incarnation: 1, cfg: tree.Config{
			Site: name, Group: path, Version: "test", RaftListen: members[name], Members: members,
			FabricAdvertise: net.JoinHostPort(host, "7400"), RegistryType: "oci", Timeouts: quick(), Env: f.env,
			Settings: &catalogv1.GroupSettings{Subscribe: &catalogv1.Subscription{
				Repositories: []string{"**"}}},
		}}
		for _, p := range parents {
			s.cfg.Parents = append(s.cfg.Parents, f.sites[p].cfg.FabricAdvertise)
		}
		f.sites[name] = s
		out = append(out, s)
	}
	return out
}

func (f *fabric) start(names ...string) {
	f.t.Helper()
	for _, name := range names {
		f.sites[name].start()
	}
}

func (s *site) start() {
	t := s.f.t
	t.Helper()
	cfg := s.cfg
	cfg.Incarnation = fmt.Sprintf("i%d", s.incarnation)
	cfg.DataDir = filepath.Join(s.f.dir, cmp.Or(s.disk, cfg.Site))
	s.reg = prometheus.NewRegistry()
	cfg.Registerer = s.reg
	if os.Getenv("TREE_LOG") != "" {
		cfg.Logger = slog.New(slog.NewTextHandler(os.Stderr,
			&slog.HandlerOptions{Level: slog.LevelDebug})).With("me", cfg.Site)
	}
	s.conns = map[string]*grpc.ClientConn{}
	if cfg.Dial == nil {
		cfg.Dial = s.dial
	}
	cfg.FabricAdvertise = cmp.Or(s.tells, cfg.FabricAdvertise)
	node, err := tree.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	fails := s.fails
	node.FailDisk(func() error {
		if s.full.Load() || fails != nil && fails(node) {
			return fmt.Errorf("writing: %w", syscall.ENOSPC)
		}
		return nil
	})
	if s.old {
		node.KnowLevel(0)
	}
	ln, err := s.f.listen(s.cfg.FabricAdvertise)
	if err != nil {
		t.Fatal(err)
	}
	server := grpc.NewServer(append(s.altering(), grpc.MaxRecvMsgSize(tree.MaxMessage))...)
	node.Register(server)
	ctx, cancel := context.WithCancelCause(context.Background())
	done := make(chan error, 2)
	served := make(chan struct{})
	go func() {
		defer close(served)
		_ = server.Serve(ln)
	}()
	go func() {
		err := node.Run(ctx)
		server.Stop()
		<-served
		done <- err
	}()
	s.node, s.server, s.cancel, s.done = node, server, cancel, done
}

func (s *site) dial(_ context.Context, addr string) (grpc.ClientConnInterface, error) {
	s.f.mu.Lock()
	defer s.f.mu.Unlock()
	s.dials++
	if c := s.conns[addr]; c != nil {
		return c, nil
	}
	c, err := grpc.NewClient("passthrough:///"+cmp.Or(s.detour[addr], addr), append(callerr.Options(
		s.f.dial, insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(tree.MaxMessage)),
		// Like the agents. Otherwise gRPC waits longer before it dials a site again that was away for some
		// seconds.
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff: backoff.Config{BaseDelay: 50 * time.Millisecond, Multiplier: 1.6, Jitter: 0.2,
				MaxDelay: 500 * time.Millisecond},
			MinConnectTimeout: 5 * time.Second,
		}))...)
	if err != nil {
		return nil, err
	}
	s.conns[addr] = c
	return c, nil
}

// cut closes the connections that the site has opened. The site opens them again.
func (s *site) cut() {
	s.f.mu.Lock()
	defer s.f.mu.Unlock()
	for addr, c := range s.conns {
		_ = c.Close()
		delete(s.conns, addr)
	}
}

// stop ends the site gracefully.
func (s *site) stop() error { return s.end(nil) }

// kill ends the site like a crash.
func (s *site) kill() { _ = s.end(tree.ErrKilled) }

func (s *site) end(cause error) error {
	if s.node == nil {
		return nil
	}
	if cause != nil {
		s.server.Stop()
	}
	s.cancel(cause)
	err := <-s.done
	s.cut()
	s.node = nil
	return err
}

// wipe deletes the site's disk.
func (s *site) wipe() {
	s.f.t.Helper()
	s.incarnation++
	if err := os.RemoveAll(filepath.Join(s.f.dir, s.cfg.Site)); err != nil {
		s.f.t.Fatal(err)
	}
}

// until waits for a condition.
func until(t testing.TB, what string, ok func() bool) {
	t.Helper()
	deadline := time.Now().Add(timeout)
	for !ok() {
		if time.Now().After(deadline) {
			t.Fatalf("gave up waiting: %s", what)
		}
		time.Sleep(5 * time.Millisecond) // polls a condition; the deadline decides
	}
}

// root waits until one of the sites is the root, and returns it.
func root(t testing.TB, sites []*site) *site {
	t.Helper()
	var found *site
	until(t, "a root of "+sites[0].cfg.Group, func() bool {
		for _, s := range sites {
			if s.node != nil && s.node.IsRoot() {
				found = s
				return true
			}
		}
		return false
	})
	return found
}

// founded waits until headquarters has a catalog, which its first root creates shortly after the election.
func founded(t testing.TB, hq *site) {
	t.Helper()
	until(t, "the catalog is founded", func() bool { return hq.position().GetEpoch() != "" })
}

func digest(s string) string {
	sum := sha256.Sum256([]byte(s))
	return "sha256:" + hex.EncodeToString(sum[:])
}

func publishChange(repo, tag, content string, expect uint64) *catalogv1.Change {
	return &catalogv1.Change{Kind: &catalogv1.Change_Publish{Publish: &catalogv1.Publish{
		Repository: repo, Tag: tag, Expect: expect, Origin: "hq-a",
		Target: &catalogv1.Descriptor{MediaType: "application/vnd.oci.image.manifest.v1+json",
			Digest: digest(content), Size: int64(len(content))},
	}}}
}

// publish publishes a ref through a member and returns the revision.
func (s *site) publish(repo, tag, content string) uint64 {
	s.f.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	for {
		rec, _ := s.node.Catalog().Get(catalog.Ref{Repository: repo, Tag: tag})
		res, err := s.node.Propose(ctx, "test", publishChange(repo, tag, content, rec.GetRevision()))
		switch {
		case err == nil && res[0].Err == nil:
			return res[0].Revision
		case err == nil && errors.Is(res[0].Err, catalog.ErrUnchanged):
			return res[0].Record.GetRevision()
		case err == nil && !errors.Is(res[0].Err, catalog.ErrConflict) &&
			!errors.Is(res[0].Err, catalog.ErrNoEpoch):
			s.f.t.Fatalf("publishing %s:%s: %v", repo, tag, res[0].Err)
		case err != nil && !errors.Is(err, tree.ErrUnknownOutcome):
			s.f.t.Fatalf("publishing %s:%s: %v", repo, tag, err)
		}
		time.Sleep(2 * time.Millisecond)
	}
}

// shows reports whether a site's catalog has a ref with that content.
func (s *site) shows(repo, tag, content string) bool {
	if s.node == nil {
		return false
	}
	rec, ok := s.node.Catalog().Get(catalog.Ref{Repository: repo, Tag: tag})
	return ok && rec.GetTarget().GetDigest() == digest(content)
}

func (s *site) position() *catalogv1.Position { return s.node.Catalog().Position() }

// counter returns the value of a metric.
func (s *site) counter(name string) float64 {
	families, err := s.reg.Gather()
	if err != nil {
		s.f.t.Fatal(err)
	}
	for _, f := range families {
		if f.GetName() == name {
			m := f.GetMetric()[0]
			return m.GetCounter().GetValue() + m.GetGauge().GetValue()
		}
	}
	s.f.t.Fatalf("no metric %s", name)
	return 0
}

// everything returns a single value that represents all refs of a catalog.
func everything(s *site) string {
	return s.node.Catalog().View(&catalogv1.Scope{AnyOf: []*catalogv1.Subscription{
		{Repositories: []string{"**"}}}}).Digest()
}

func groupOf(v tree.HealthView, path string) *treev1.GroupHealth {
	i := slices.IndexFunc(v.Groups, func(g *treev1.GroupHealth) bool { return g.Group == path })
	if i < 0 {
		return nil
	}
	return v.Groups[i]
}

func siteOf(v tree.HealthView, name string) *treev1.SiteHealth {
	i := slices.IndexFunc(v.Sites, func(s *treev1.SiteHealth) bool { return s.Site == name })
	if i < 0 {
		return nil
	}
	return v.Sites[i]
}

func has(s, part string) bool { return strings.Contains(s, part) }
