package sim

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus/collectors"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/testing/world"
	"github.com/fanout-io/fanout/pkg/agent"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
)

const (
	fabricPort   = 7400
	raftPort     = 7401
	httpPort     = 7402
	registryPort = 5000
)

// groupSpec is the shape of a group.
type groupSpec struct {
	registries int
	witness    bool
	harbor     bool // without this and embedded, it has plain registries
	embedded   bool
	shared     bool   // all members use one registry, and must find that out
	private    bool   // it has "holds.staged: private"
	secrets    bool   // it subscribes to secret/**, too
	keep       int    // subscribe.keep in its own file
	central    bool   // its file has no subscribe
	fallback   bool   // headquarters is its fallback parent
	deltas     bool   // it has "delta: always"
	names      string // the rules of registry.names, at plain registries; the model does not know them
	spool      int64
	rate       int64 // of the link to the parent
	delay      time.Duration
	scrub      time.Duration // scrub.interval; 0: longer than any run
}

type group struct {
	groupSpec
	path     string
	parent   *group
	children []*group
	sites    []*site
	founder  *site       // nil unless the group grows
	uplink   *world.Link // Forward is the way down
	linkDown time.Time   // since when the uplink is broken; zero if it is not
	traffic  traffic
	// rebuilt is set when all its members have new machines, whose files list each other.
	rebuilt bool
	// givenKeep is the subscribe.keep that headquarters sets for it.
	givenKeep int
	// ownKeeps has each subscribe.keep with which a member has started.
	ownKeeps []int
	// budgeted is set while its link or those of its children have a budget, which last ended at budgetEnded.
	budgeted    bool
	budgetEnded time.Time
	// jumped is set once one of its clocks has jumped.
	jumped bool
	// trims is set once it has had a subscribe.keep.
	trims bool
	// deployed is the image that its cluster runs, until it has reported that nothing runs. If the loss of headquarters
	// interrupts the action, the image runs to the end.
	deployed *image
	// wavers is set while a change of secrets, here or below, is not known everywhere. It last ended at settled.
	wavers  bool
	settled time.Time
	// freezing is set from the order of a freeze until its end, which was last at thawed.
	freezing bool
	thawed   time.Time
	// The group is certainly frozen between these times.
	frozenFrom, frozenUntil time.Time
	// faults is the number of its own active faults. The healed ones have no effect from calmFrom on.
	faults   int
	calmFrom time.Time
	// unknown is set when its parent's only member loses its data, until no fault keeps the group from attaching.
	unknown bool
}

// site is an agent and its registry.
type site struct {
	s        *sim
	name     string
	group    *group
	host     *world.Host
	registry siteRegistry    // nil at a witness
	fake     *world.Registry // the same, unless it is embedded

	agent   *process // the latest one
	boots   int
	standby bool
	// offered is the result of the load balancer's last check.
	offered bool
	// broken is set while it is known to stay broken. Clients then use other members.
	broken atomic.Bool

	clients   int                  // how many changes that were made at its registry are not in the catalog yet
	closed    int                  // how many faults keep clients away, from before a loss of data until the recovery
	destroyed map[*image]time.Time // when a fault last removed each complete image
	runs      *image               // what a cluster runs, unless a wipe has removed it
	moved     time.Time            // when a tag last moved there
	// unsure is set if the agent has ended right after a move, until it is synced again. It does not know whether it
	// has put that tag, so it must take a push without a notification for a rival.
	unsure  bool
	forgot  time.Time // when its agent last lost its data
	logFull time.Time // since when its raft log can't be written; zero if it can
	// tagsAtLoss has the tags and holds that its registry had when its agent last lost its data.
	tagsAtLoss map[string]string
	// agentDown and registryDown are the starts of faults that last; zero without one.
	agentDown, registryDown time.Time
	// isPoweredOff is set if the fault that began at agentDown has closed no connection.
	isPoweredOff bool
	// logRefused is when a write to the raft log first failed, during a fault that lasts.
	logRefused atomic.Pointer[time.Time]
}

// process is one run of an agent.
type process struct {
	*world.Process
	adminv1.AdminServiceClient // over the socket

	publisher  adminv1.AdminServiceClient
	supervisor *agent.Supervisor
	measured   atomic.Pointer[agent.Agent] // the last one whose pages were read
	alive      context.Context             // ends when it begins to stop
	dataDir    string
	began      time.Time
	stop       func() // begins a clean stop
	stopped    chan struct{}
	crashed    atomic.Bool
	counted    map[string]int64 // the last readings of its counters
	states     []appliedState   // its catalogs of the last moments; guarded by sim.mu
}

func (s *sim) hq() *group { return s.groups[0] }

func (s *sim) cities() []*group {
	return slices.DeleteFunc(slices.Clone(s.groups[1:]), func(g *group) bool { return g.parent == s.hq() })
}

func (s *sim) addGroup(parent *group, name string, spec groupSpec) *group {
	g := &group{groupSpec: spec, path: name, parent: parent}
	if g.spool == 0 {
		g.spool = 1 << 30
	}
	if parent != nil {
		g.path = path.Join(parent.path, name)
		parent.children = append(parent.children, g)
		g.uplink = s.world.Link(parent.path, g.path)
		g.traffic.links = []*world.Link{g.uplink}
		if g.fallback {
			g.traffic.links = append(g.traffic.links, s.world.Link(s.hq().path, g.path))
		}
		for _, l := range g.traffic.links {
			l.Shape(g.rate, g.delay)
		}
	}
	s.groups = append(s.groups, g)
	for i := range spec.registries {
		s.addSite(g, fmt.Sprintf("%s-%c", name, 'a'+i)).addRegistry()
	}
	if spec.witness {
		s.addSite(g, name+"-w")
	}
	return g
}

func (s *sim) addSite(g *group, name string) *site {
	site := &site{s: s, name: name, group: g, host: s.world.Host(name, g.path), destroyed: map[*image]time.Time{}}
	s.sites, g.sites = append(s.sites, site), append(g.sites, site)
	return site
}

// withRegistry returns the sites that are no witnesses.
func withRegistry(sites []*site) []*site {
	return slices.DeleteFunc(slices.Clone(sites), func(t *site) bool { return t.registry == nil })
}

// demands reports whether the group or one below it subscribes to a repository. Then its registries get it.
// s.mu is held.
func (g *group) demands(repo string) bool {
	return g.parent == nil || g.secrets || !isSecret(repo) ||
		slices.ContainsFunc(g.children, func(c *group) bool { return c.demands(repo) })
}

func isSecret(repo string) bool { return strings.HasPrefix(repo, "secret/") }

// mayGet is like demands, but allows for a change that is under way.
func (g *group) mayGet(repo string) bool { return g.wavers || g.demands(repo) }

// settle notes that a change of secrets is known everywhere. s.mu is held.
func (g *group) settle() {
	if g.wavers {
		g.wavers, g.settled = false, time.Now()
	}
}

// mayHaveDropped reports whether the group has had a repository, and may have been without it since a time. s.mu is held.
func (g *group) mayHaveDropped(repo string, since time.Time) bool {
	hasDropped := !g.settled.IsZero() && !g.demands(repo)
	return isSecret(repo) && (g.wavers || g.settled.After(since) || hasDropped)
}

// mayNotKnow reports whether the group needs a repository only for a city that may not have attached since the group
// lost its data. s.mu is held.
func (g *group) mayNotKnow(repo string) bool {
	return g.parent != nil && isSecret(repo) && !g.secrets &&
		!slices.ContainsFunc(g.children, func(c *group) bool { return c.secrets && !c.unknown })
}

// mayFallBack reports whether the group may follow its fallback parent. s.mu is held.
func (g *group) mayFallBack() bool { return g.fallback && g.traffic.faults > 0 }

// covers reports whether a path is that of the group, or of one below it.
func (g *group) covers(path string) bool { return strings.HasPrefix(path+"/", g.path+"/") }

// addresses returns those that the groups below have in their files.
func (g *group) addresses(port int) string {
	if g.founder != nil {
		return fmt.Sprintf("[%q]", g.founder.host.Addr(port))
	}
	var list []string
	for _, t := range g.sites {
		list = append(list, fmt.Sprintf("%q", t.host.Addr(port)))
	}
	return "[" + strings.Join(list, ", ") + "]"
}

// config returns the configuration file of the site. All timeouts are those of production, except for the sweep.
func (t *site) config(dataDir string) string {
	var b strings.Builder
	line := func(format string, args ...any) { fmt.Fprintf(&b, format+"\n", args...) }
	g := t.group
	t.s.mu.Lock()
	defer t.s.mu.Unlock()
	line("site: %s\ngroup: %s\ndataDir: %s", t.name, g.path, dataDir)
	line("limits: {spool: %dKiB}\nsweep: {interval: 1m}\nhttp: {listen: %q}", g.spool>>10, t.host.Addr(httpPort))
	line("raft:\n  listen: %q\n  standby: %v\n  members:", t.host.Addr(raftPort), t.standby)
	for _, member := range t.configuredMembers() {
		line("    %s: %q", member.name, member.host.Addr(raftPort))
	}
	line("fabric:\n  listen: %q", t.host.Addr(fabricPort))
	if g.parent != nil {
		line("  parents: %s", g.parent.addresses(fabricPort))
	} else if !t.s.expires {
		line("publish: {deletes: propagate}")
	}
	if g.parent == nil && t.s.verifier != nil {
		line("%s", verifierConfig)
	}
	if g.fallback {
		line("  fallbackParents: %s", t.s.hq().addresses(fabricPort))
	}
	if g.scrub > 0 {
		line("scrub: {interval: %s}", g.scrub)
	}
	if g.deltas {
		line("delta: always")
	}
	if g.parent != nil && !g.secrets && !g.central {
		line(`subscribe: {repositories: ["app/**", "prod/**"], keep: %d}`, g.keep)
	} else if g.keep > 0 {
		line("subscribe: {keep: %d}", g.keep)
	}
	switch {
	case t.registry == nil:
		line("registry: {type: none}")
	case g.embedded:
		line("registry: {type: embedded, listen: %q, data: %s, gc: {interval: 0s, grace: %s}}",
			t.host.Addr(registryPort), t.registry.(*embedded).dir, embeddedGrace)
	case g.harbor:
		line("registry: {type: harbor, url: %q, username: %q, passwordFile: %s/password}",
			t.fake.URL, t.fake.Username(), t.s.dir)
	default:
		line("registry: {type: oci, url: %q, username: fanout, passwordFile: %s/password, names: [%s]}",
			t.fake.URL, t.s.dir, g.names)
	}
	if line("holds:\n  duration: %s", cmp.Or(t.s.holds, 168*time.Hour)); g.private {
		line("  staged: private")
	}
	if t.s.secured() {
		b.WriteString(t.securityConfig())
	}
	return b.String()
}

// start starts all agents, and returns when headquarters reports that all are synced.
func (s *sim) start() {
	if s.secured() {
		s.writeKeys()
	}
	for _, t := range slices.Concat(s.founders, s.sites) {
		t.boot()
	}
	for _, t := range s.founders {
		t.grow()
	}
	s.stageReleases()
	s.until("all sites are synced", s.synced)
	s.say("all sites are synced")
	s.locked(func() {
		for _, g := range s.groups {
			g.calmFrom = time.Now()
		}
	})
}

// dataDir is the directory of the site's current or next agent.
func (t *site) dataDir() string { return filepath.Join(t.s.dir, t.name, fmt.Sprint(t.boots)) }

// boot starts the agent.
func (t *site) boot() {
	s := t.s
	defer s.impair(t.group)()
	t.host.PowerOn()
	p := &process{
		Process: t.host.Process(), dataDir: t.dataDir(), stopped: make(chan struct{}), counted: map[string]int64{},
	}
	s.locked(func() { t.group.ownKeeps = append(t.group.ownKeeps, t.group.keep) })
	cfg, err := config.Parse(t.name+".yaml", []byte(t.config(p.dataDir)), func(string) (string, bool) { return "", false })
	s.must(err)
	conn, err := grpc.NewClient("passthrough:///socket", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
			return p.Env.Dial(ctx, "unix", cfg.Fabric.Socket)
		}))
	s.must(err)
	p.Env.Shrink = s.shrink
	p.Env.SeparateMounts = s.twoMounts
	p.Env.Programs = verifierProgram{site: t, process: p}
	p.Env.Applied = func(index uint64, state any) { t.applied(p, index, state.(*catalog.Snapshot)) }
	p.Env.WrapRegistry = func(h http.Handler) http.Handler { return t.registry.(*embedded).wrap(p, h) }
	a, err := agent.NewSupervisor(cfg, agent.Options{Version: "sim", Env: p.Env, Logger: t.logger()})
	if err != nil {
		conn.Close()
		s.fail("%s does not start: %v", t.name, err)
	}
	p.began = time.Now()
	ctx, stop := context.WithCancel(s.ctx)
	p.AdminServiceClient, p.stop = adminv1.NewAdminServiceClient(conn), stop
	publisher := conn
	if s.secured() && t.group.parent == nil {
		publisher = t.dialAsPublisher(p)
	}
	p.publisher, p.supervisor, p.alive = adminv1.NewAdminServiceClient(publisher), a, ctx
	s.background.Go(func() {
		defer close(p.stopped)
		defer conn.Close()
		defer publisher.Close()
		if err := a.Run(ctx); ctx.Err() == nil && !p.crashed.Load() {
			s.violated("convergent: the agent of %s has stopped by itself: %v", t.name, err)
		}
	})
	select {
	case <-a.Serving():
	case <-p.stopped:
	}
	s.locked(func() { t.agent = p })
}

func (t *site) logger() *slog.Logger {
	opts := &slog.HandlerOptions{ReplaceAttr: func(_ []string, a slog.Attr) slog.Attr {
		switch a.Key {
		case slog.TimeKey:
			return slog.String(a.Key, time.Now().UTC().Format(clock))
		case "group":
			return slog.Attr{}
		}
		return a
	}}
	if *verbose || *logFile != "" { // another level would give the seed another run
		opts.Level = slog.LevelDebug
	}
	return slog.New(slog.NewTextHandler(t.s, opts)).With("boot", t.boots)
}

// running returns the site's latest agent. Calls fail if it has ended.
func (t *site) running() (p *process) {
	t.s.locked(func() { p = t.agent })
	return p
}

// crash ends the agent without a chance to do anything. Its goroutines can't be killed, so they are cut off from
// the network, and the next agent gets a copy of the files as they are now. With powerOff its peers get no reset.
func (t *site) crash(powerOff bool) {
	p := t.running()
	t.readCounters()
	t.s.still(func() {
		t.boots++
		t.ends()
		t.s.must(os.CopyFS(t.dataDir(), os.DirFS(p.dataDir)))
		p.crashed.Store(true) // without its listeners, the agent may return before it is stopped
		if powerOff {
			t.host.PowerOff()
		}
		p.Kill()
		p.stop()
	})
	t.s.say("%s has crashed", t.name)
}

func (t *site) ends() {
	t.s.impair(t.group)()
	t.s.locked(func() { t.unsure = t.unsure || time.Since(t.moved) < time.Second })
}

// stop ends the agent cleanly.
func (t *site) stop() {
	p := t.running()
	t.readCounters()
	defer t.ends()
	p.stop()
	select {
	case <-p.stopped:
	case <-time.After(time.Minute):
		t.s.fail("bounded: %s has not stopped within a minute", t.name)
	}
}

// get returns a page of an agent, whatever its status is.
func (t *site) get(p *process, path string) (string, error) {
	if a := p.supervisor.Agent(); a != nil && p.measured.Swap(a) != a {
		// The metrics of the real process would give each run pages of another length.
		a.Metrics.Unregister(collectors.NewGoCollector())
		a.Metrics.Unregister(collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	}
	return p.get("http://" + t.host.Addr(httpPort) + path)
}

func (p *process) get(url string) (string, error) {
	transport := p.Env.Transport()
	transport.DisableKeepAlives, transport.DisableCompression = true, true
	resp, err := (&http.Client{Transport: transport}).Get(url)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	return string(body), err
}

// call returns a context for a call to an agent.
func (s *sim) call() (context.Context, func()) { return context.WithTimeout(s.ctx, 15*time.Second) }

// ask calls the members of a group in turn until one succeeds or refuses, and returns the last error.
func ask[Request, Response any](
	g *group, method func(*process, context.Context, Request, ...grpc.CallOption) (Response, error), req Request,
) (resp Response, err error) {
	began := time.Now()
	for _, t := range g.sites {
		if t.broken.Load() {
			continue
		}
		t.s.locked(func() { t.s.checkError(t.group, fmt.Sprintf("%T", req), began, err) }) // of the member before it
		ctx, cancel := t.s.call()
		resp, err = method(t.running(), ctx, req)
		cancel()
		if err == nil || isRefusal(err) {
			break
		}
	}
	return resp, err
}

// all turns a method with a stream into one that returns all its messages.
func all[Request, Response any](
	method func(*process, context.Context, Request, ...grpc.CallOption) (grpc.ServerStreamingClient[Response], error),
) func(*process, context.Context, Request, ...grpc.CallOption) ([]*Response, error) {
	return func(p *process, ctx context.Context, req Request, _ ...grpc.CallOption) (list []*Response, err error) {
		stream, err := method(p, ctx, req)
		for err == nil {
			var next *Response
			if next, err = stream.Recv(); err == nil {
				list = append(list, next)
			}
		}
		if err == io.EOF {
			return list, nil
		}
		return nil, err
	}
}

// root returns the member that leads a group.
func (s *sim) root(g *group) (root *site) {
	s.until(g.path+" has a root", func() error {
		resp, err := ask(g, (*process).Members, &adminv1.MembersRequest{})
		for _, m := range resp.GetMembers() {
			if m.GetRole() == "root" {
				root = s.site(m.GetSite())
			}
		}
		return unless(root != nil, "it has none: %v", err)
	})
	return root
}

func (s *sim) site(name string) *site {
	sites := slices.Concat(s.sites, s.founders, s.spares)
	return sites[slices.IndexFunc(sites, func(t *site) bool { return t.name == name })]
}

func (s *sim) group(path string) *group {
	return s.groups[slices.IndexFunc(s.groups, func(g *group) bool { return g.path == path })]
}
