// This file has spec and site: start, stop and configure sites.

package agent

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/testing/registryfixture"
	"github.com/fanout-io/fanout/internal/testing/world"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/tree"
	"github.com/fanout-io/fanout/pkg/trust"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

const (
	mib = 1 << 20
	// chatter is what may cross a link beside content.
	chatter = 64 << 10
	witness = "registry: {type: none}\n"
)

// spec describes a site. Its registry is embedded, unless extra, own or fake say otherwise.
type spec struct {
	name, group string
	extra       string   // more configuration
	keys        string   // more keys of the embedded registry, each after a comma
	own         bool     // its registry runs beside the agent, and sends notifications
	fake        bool     // its registry takes faults, has a login, and sends no notifications
	harbor      bool     // with fake: the registry is a Harbor
	webhooks    bool     // with harbor: it sends webhooks
	cloudEvents bool     // with webhooks: they are CloudEvents
	supervised  bool     // it runs as in fanoutd, and the test does not look inside its agent
	atHome      bool     // it has no host of its own
	parents     []string // addresses, besides those of the sites that are laid with it
	timeouts    tree.Timeouts

	// These are called before each run. They may be nil.
	edit    func(*config.Config, *env.Env)
	prepare func(*Agent)
}

type site struct {
	spec
	t        testing.TB
	agent    *Agent         // the latest one
	addrs    map[int]string // see addr
	world    *world.World
	host     *world.Host
	dir      string
	settings string
	log      lockedBuffer

	// kill resets the connections of the agent and stops it. killRegistry does so for a registry of its own.
	stop, kill, killRegistry func()

	faulty   *world.Registry  // nil unless fake is set
	registry *registry.Client // as a user sees it
	http     *http.Client
	admin    adminv1.AdminServiceClient
	conn     *grpc.ClientConn // to the socket
}

type lockedBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (l *lockedBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(p)
}

func (l *lockedBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.String()
}

func (l *lockedBuffer) reset() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.b.Reset()
}

// start starts sites, and waits until they are ready.
func start(t testing.TB, specs ...spec) map[string]*site {
	t.Helper()
	sites := prepareSites(t, specs...)
	for _, sp := range specs {
		sites[sp.name].start()
	}
	for _, sp := range specs {
		sites[sp.name].waitReady()
	}
	return sites
}

// prepareSites prepares sites, but does not start their agents.
func prepareSites(t testing.TB, specs ...spec) map[string]*site {
	t.Helper()
	sites, groups := map[string]*site{}, map[string][]*site{}
	for _, sp := range specs {
		s := &site{spec: sp, t: t, dir: t.TempDir(), addrs: map[int]string{}}
		if n := networkOf(t); n != nil && sp.atHome {
			s.world, s.host = n.world, n.home
		} else if n != nil {
			s.world, s.host = n.world, n.addHostAt(sp.name, sp.group)
		}
		sites[sp.name], groups[sp.group] = s, append(groups[sp.group], s)
	}
	for _, sp := range specs {
		sites[sp.name].configure(groups[sp.group], groups[path.Dir(sp.group)])
	}
	return sites
}

// prepareAtHome prepares a single site on the home host.
func prepareAtHome(t testing.TB, sp spec) *site {
	t.Helper()
	sp.atHome = true
	return prepareSites(t, sp)[sp.name]
}

func (s *site) waitReady() {
	s.t.Helper()
	eventually(s.t, s.name+" is ready", func() error { _, err := s.get("/readyz?verbose"); return err })
}

// addr returns the address of one of the site's ports. On the home host, a free port takes its place.
func (s *site) addr(port int) string {
	if !s.atHome {
		return s.host.Addr(port)
	}
	if s.addrs[port] == "" {
		s.addrs[port] = freeAddr(s.t)
	}
	return s.addrs[port]
}

// configure prepares the configuration, the registry and the clients of a site.
func (s *site) configure(members, parents []*site) {
	var raft, above []string
	for _, m := range members {
		raft = append(raft, fmt.Sprintf("%s: %q", m.name, m.addr(7400)))
	}
	for _, addr := range s.parents {
		above = append(above, strconv.Quote(addr))
	}
	for _, p := range parents {
		above = append(above, strconv.Quote(p.addr(7401)))
	}
	sock := socket(s.t)
	s.settings = fmt.Sprintf("site: %s\ngroup: %s\ndataDir: %s/data\nraft: {listen: %q, members: {%s}}\n"+
		"fabric: {listen: %q, socket: %s, parents: [%s]}\nhttp: {listen: %q}\n%s",
		s.name, s.group, s.dir, s.addr(7400), strings.Join(raft, ", "),
		s.addr(7401), sock, strings.Join(above, ", "), s.addr(7402), s.extra)

	user := envAt(s.t, s.addr(7401))
	once := user.Transport()
	once.DisableKeepAlives = true
	once.DisableCompression = true // tests poll, and gzip would take longer than the answers
	s.http = &http.Client{Transport: once}
	client := registry.Config{URL: "http://" + s.addr(5000), Transport: once}
	switch {
	case s.fake:
		kind, knobs := "oci", harbortest.Knobs{Plain: true}
		if s.harbor {
			kind, knobs = "harbor", harbortest.Knobs{ArtifactRight: true, DeleteRight: true}
		}
		fake := harbortest.Config{Knobs: knobs}
		if s.webhooks {
			fake.HookURL = "http://" + s.addr(7402) + "/hooks/harbor"
			fake.HookAuth, fake.CloudEvents = "hush", s.cloudEvents
		}
		s.faulty = s.host.Registry(fake)
		client.URL, client.Username = s.faulty.URL, s.faulty.Username()
		client.Password = func() (string, error) { return s.faulty.Password(), nil }
		file := filepath.Join(s.dir, "password")
		must(s.t, os.WriteFile(file, []byte(s.faulty.Password()), 0o600))
		s.settings += fmt.Sprintf("registry: {type: %s, url: %q, username: %q, passwordFile: %q}\n",
			kind, client.URL, client.Username, file)
	case s.own:
		s.startRegistry(true)
		s.settings += fmt.Sprintf("registry: {type: oci, url: %q}\n", client.URL)
	case !strings.Contains(s.extra, "registry:"):
		s.settings += fmt.Sprintf("registry: {type: embedded, listen: %q%s}\n", s.addr(5000), s.keys)
	}
	var err error
	s.registry, err = registry.New(client)
	must(s.t, err)
	conn, err := grpc.NewClient("passthrough:///socket", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
			return user.Dial(ctx, "unix", sock)
		}))
	must(s.t, err)
	s.t.Cleanup(func() { _ = conn.Close() })
	s.conn, s.admin = conn, adminv1.NewAdminServiceClient(conn)
}

type runner interface{ Run(context.Context) error }

// spawn runs a server in a process of the site's host, until the test ends, or it is stopped or killed.
func (s *site) spawn(create func(*env.Env) (runner, error)) (stop, kill func()) {
	s.t.Helper()
	e, cutOff := env.Real(), func() {}
	if s.host != nil {
		p := s.host.Process()
		e, cutOff = p.Env, p.Kill
		defer synctest.Wait() // until it listens
	}
	server, err := create(e)
	must(s.t, err)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- server.Run(ctx) }()
	var once sync.Once
	stop = func() {
		once.Do(func() {
			cancel()
			if err := <-done; err != nil {
				s.t.Errorf("%s: %v", s.name, err)
			}
		})
	}
	s.t.Cleanup(stop)
	return stop, func() { once.Do(func() { cutOff(); cancel(); <-done }) }
}

func (s *site) start() {
	s.t.Helper()
	s.stop, s.kill = s.spawn(func(e *env.Env) (_ runner, err error) {
		opts := Options{Version: "test", Env: e, Timeouts: s.timeouts}
		if !s.atHome { // nothing reads the others, and a benchmark would measure them
			opts.Logger = slog.New(slog.NewJSONHandler(&s.log, &slog.HandlerOptions{Level: slog.LevelDebug}))
		}
		cfg := parseConfig(s.t, s.settings)
		if s.edit != nil {
			s.edit(cfg, e)
		}
		if s.supervised {
			return NewSupervisor(cfg, opts)
		}
		if s.agent, err = New(cfg, opts); err == nil && s.prepare != nil {
			s.prepare(s.agent)
		}
		return s.agent, err
	})
}

// restartWith restarts the agent with a text in its configuration replaced.
func (s *site) restartWith(old, replacement string) {
	s.t.Helper()
	s.stop()
	s.settings = strings.Replace(s.settings, old, replacement, 1)
	s.start()
}

// startRegistry starts the registry of a site that has its own.
func (s *site) startRegistry(notifies bool) {
	s.t.Helper()
	_, s.killRegistry = s.spawn(func(e *env.Env) (runner, error) {
		dir := filepath.Join(s.dir, "registry")
		likeAnotherProduct := registryfixture.KeepingDamagedFiles(registryfixture.WithoutReferrersAPI(e), dir)
		cfg := registry.EmbeddedConfig{Dir: dir, Listen: s.addr(5000), Env: likeAnotherProduct}
		if notifies {
			cfg.HookURL = "http://" + s.addr(7402) + "/hooks/distribution"
		}
		return registry.NewEmbedded(cfg)
	})
}

func (s *site) restartWithClock(wrong time.Duration) {
	s.stop()
	s.host.SetClock(wrong)
	s.start()
}

// destroy ends the agent and removes its data, which includes an embedded registry.
func (s *site) destroy() {
	s.kill()
	must(s.t, os.RemoveAll(s.dataPath("")))
}

// becomeRoot makes the site the root of its group.
func (s *site) becomeRoot() {
	s.t.Helper()
	eventually(s.t, s.name+" leads", func() error {
		if s.agent.Node.IsRoot() {
			return nil
		}
		_, err := s.admin.Lead(s.t.Context(), &adminv1.LeadRequest{Site: s.name})
		return errors.Join(err, errors.New("not yet"))
	})
}

// resubscribe restarts sites with another value of subscribe.
func resubscribe(to string, sites ...*site) {
	for _, s := range sites {
		s.kill()
		s.settings = regexp.MustCompile(`subscribe: .*`).ReplaceAllLiteralString(s.settings, "subscribe: "+to)
		s.start()
	}
}

// threeMembers starts a headquarters whose members are like one spec, and a province.
func threeMembers(t *testing.T, like spec) (a, b, c *site) {
	specs := []spec{{name: "gd-a", group: "hq/gd"}}
	for _, name := range []string{"hq-a", "hq-b", "hq-c"} {
		like.name, like.group = name, "hq"
		specs = append(specs, like)
	}
	sites := start(t, specs...)
	sites["hq-b"].waitAnswersForGroup()
	sites["hq-b"].waitSiteState("gd-a", "synced")
	return sites["hq-a"], sites["hq-b"], sites["hq-c"]
}

// collectConstantly makes an embedded registry collect its garbage all the time.
const collectConstantly = ", gc: {interval: 500ms, grace: 500ms}"

// sharedDirectory returns the configuration keys of embedded registries that share a directory.
func sharedDirectory(t *testing.T) string { return fmt.Sprintf(", shared: nas, data: %q", t.TempDir()) }

const quickSweeps = "sweep: {interval: 10s}\n"

// startKeepingCity starts headquarters, a province, and a city that gets subscribe.keep from the settings.
func startKeepingCity(t *testing.T, keep int) (hq, city *site) {
	sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "gd", group: "hq/gd"}, spec{name: "sz", group: "hq/gd/sz"})
	hq, city = sites["hq"], sites["sz"]
	hq.waitSiteState("sz", "synced")
	hq.applyGroups(false, fmt.Sprintf("{groups: ['hq/*/*'], subscribe: {keep: %d}}", keep))
	hq.waitDescription("hq/gd/sz", fmt.Sprint("subscribe.keep ", keep))
	return hq, city
}

// withKeys gives sites certificates, and makes them require signed records.
func withKeys(t *testing.T, specs ...spec) []spec {
	dir := t.TempDir()
	must(t, identity.InitCA(dir, "example.com"))
	public, root, err := ed25519.GenerateKey(nil)
	must(t, err)
	named, key, err := ed25519.GenerateKey(nil)
	must(t, err)
	list := &trust.Document{Version: 1, Ends: time.Now().Add(time.Hour), Keys: []ed25519.PublicKey{named}}
	signed, err := list.Sign(root)
	must(t, err)
	file, err := trust.EncodePrivate(key, signed)
	must(t, errors.Join(err, os.WriteFile(dir+"/signing.key", file, 0o600)))
	file, err = trust.EncodePublic(public)
	must(t, errors.Join(err, os.WriteFile(dir+"/root.pub", file, 0o600)))
	for i, s := range specs {
		out, role := filepath.Join(dir, s.name), "records: signed"
		must(t, identity.Issue(dir, identity.ID{Group: s.group, Site: s.name}, identity.IssueOptions{OutDir: out}))
		if s.group == "hq" {
			role = "key: " + dir + "/signing.key"
		}
		specs[i].extra += fmt.Sprintf("trust: {root: %s/root.pub, %s}\n", dir, role) + fmt.Sprintf(
			"tls: {cert: %[1]s/tls.crt, key: %[1]s/tls.key, ca: %[1]s/ca.crt, trustDomain: example.com}\n", out)
	}
	return specs
}
