package agent

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"path"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/testing/world"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
	"github.com/fanout-io/fanout/pkg/tree"
	"github.com/fanout-io/fanout/pkg/view"
)

// This file starts sites, and asks them as users do: through registries, the HTTP API and the
// AdminService. The tests in outside_*_test.go use that view. live_tree_test.go adds the view from inside an agent.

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

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// start starts sites, and waits until they are ready.
func start(t testing.TB, specs ...spec) map[string]*site {
	t.Helper()
	sites := lay(t, specs...)
	for _, sp := range specs {
		sites[sp.name].start()
	}
	for _, sp := range specs {
		sites[sp.name].ready()
	}
	return sites
}

// lay prepares sites, but does not start their agents.
func lay(t testing.TB, specs ...spec) map[string]*site {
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

// layAtHome prepares a single site on the home host.
func layAtHome(t testing.TB, sp spec) *site {
	t.Helper()
	sp.atHome = true
	return lay(t, sp)[sp.name]
}

func (s *site) ready() {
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
		cfg := registry.EmbeddedConfig{Dir: filepath.Join(s.dir, "registry"), Listen: s.addr(5000), Env: e}
		if notifies {
			cfg.HookURL = "http://" + s.addr(7402) + "/hooks/distribution"
		}
		return registry.NewEmbedded(cfg)
	})
}

// linkTo returns the link whose direction Forward leads to another site.
func (s *site) linkTo(other *site) *world.Link { return s.world.Link(s.name, other.name) }

// says returns an error unless a text contains all words.
func says(text string, words ...string) error {
	for _, w := range words {
		if !strings.Contains(text, w) {
			return fmt.Errorf("%q does not say %q", text, w)
		}
	}
	return nil
}

// image returns a new image with random layers of a size.
func image(size, layers int) registrytest.Image {
	var blobs [][]byte
	for range layers {
		blobs = append(blobs, registrytest.Bytes(rand.Uint64(), size))
	}
	return registrytest.NewImage(rand.Uint64(), blobs...)
}

// push pushes an image to the site's registry, and returns its digest.
func (s *site) push(ref string, img registrytest.Image) string {
	s.t.Helper()
	time.Sleep(time.Millisecond) // work takes no virtual time, but agents order pushes by their times
	repo, tag, _ := strings.Cut(ref, ":")
	registrytest.Push(s.t, s.registry, repo, tag, img)
	return img.Manifest.Digest
}

// shows waits until the site's registry shows a digest under a ref, and reads the whole image.
func (s *site) shows(ref, digest string) {
	s.t.Helper()
	repo, tag, _ := strings.Cut(ref, ":")
	eventually(s.t, s.name+" shows "+ref, func() error {
		d, err := s.registry.Resolve(s.t.Context(), repo, tag)
		if err == nil && d.GetDigest() != digest {
			err = fmt.Errorf("it shows %s, want %s", d.GetDigest(), digest)
		}
		return err
	})
	s.intact(repo, digest)
}

// intact reads an image or an index, and compares its manifest and its blobs with their digests.
func (s *site) intact(repo, digest string) {
	s.t.Helper()
	m, err := s.registry.Manifest(s.t.Context(), repo, digest)
	must(s.t, err)
	var parts struct {
		Config            struct{ Digest string }
		Layers, Manifests []struct{ Digest string }
	}
	must(s.t, json.Unmarshal(m.Content, &parts))
	if got := registry.DigestOf(m.Content); got != digest {
		s.t.Errorf("%s has %s as manifest %s", s.name, got, digest)
	}
	for _, child := range parts.Manifests {
		s.intact(repo, child.Digest)
	}
	if parts.Config.Digest == "" {
		return
	}
	for _, b := range append(parts.Layers, parts.Config) {
		body, err := s.registry.OpenBlob(s.t.Context(), repo, b.Digest, 0, -1)
		must(s.t, err)
		content, err := io.ReadAll(body)
		must(s.t, errors.Join(err, body.Close()))
		if got := registry.DigestOf(content); got != b.Digest {
			s.t.Errorf("%s has %s as blob %s", s.name, got, b.Digest)
		}
	}
}

// gone returns an error unless the site's registry answers that it does not have a ref.
func (s *site) gone(ref string) error {
	repo, tag, _ := strings.Cut(ref, ":")
	if d, err := s.registry.Resolve(s.t.Context(), repo, tag); !errors.Is(err, registry.ErrNotFound) {
		return fmt.Errorf("%s shows %q under %s (error %v)", s.name, d.GetDigest(), ref, err)
	}
	return nil
}

// loses waits until the site's registry no longer has some refs.
func (s *site) loses(refs ...string) {
	s.t.Helper()
	for _, ref := range refs {
		eventually(s.t, ref+" goes", func() error { return s.gone(ref) })
	}
}

// reports waits until the site's events contain all words.
func (s *site) reports(words ...string) {
	s.t.Helper()
	eventually(s.t, "an event at "+s.name, func() error {
		events, err := s.get("/api/v1/events")
		return errors.Join(err, says(events, words...))
	})
}

// get reads a page of the agent.
func (s *site) get(page string) (string, error) {
	resp, err := s.http.Get("http://" + s.addr(7402) + page)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err == nil && resp.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s of %s: %s: %s", page, s.name, resp.Status, body)
	}
	return string(body), err
}

// ask reads a document of the HTTP API. fanoutctl prints the same with -o json.
func ask[T any](s *site, page string) (doc T, err error) {
	body, err := s.get("/api/v1/" + page)
	if err != nil {
		return doc, err
	}
	err = json.Unmarshal([]byte(body), &doc)
	return doc, err
}

// metric returns the value of a metric, and reports whether it exists.
func (s *site) metric(name string) (float64, bool) {
	s.t.Helper()
	body, err := s.get("/metrics")
	must(s.t, err)
	for line := range strings.Lines(body) {
		if value, ok := strings.CutPrefix(line, name+" "); ok {
			f, err := strconv.ParseFloat(strings.TrimSpace(value), 64)
			must(s.t, err)
			return f, true
		}
	}
	return 0, false
}

// where waits until what the site reports about a ref at a site is as wanted.
func (s *site) where(ref, at string, want func(view.Site) error) {
	s.t.Helper()
	eventually(s.t, "where "+ref+" at "+at, func() error {
		doc, err := ask[view.Where](s, "where?ref="+ref)
		for _, w := range doc.Sites {
			if w.Site != at {
				continue
			}
			if err := want(w); err != nil {
				return fmt.Errorf("%w: %+v", err, w)
			}
			return nil
		}
		return errors.Join(err, errors.New("the site is not listed"))
	})
}

// inState wants a state, for a reason that contains all words.
func inState(state string, words ...string) func(view.Site) error {
	return func(w view.Site) error {
		if w.State != state {
			return fmt.Errorf("it is not %s", state)
		}
		return says(w.Reason, words...)
	}
}

// quiet waits until the site reports that all sites have a digest under a ref.
func (s *site) quiet(ref, digest string) {
	s.t.Helper()
	eventually(s.t, "all sites have "+ref, func() error {
		doc, err := ask[view.Where](s, "where?ref="+ref)
		if len(doc.Sites) == 0 {
			return errors.Join(err, errors.New("no site is known"))
		}
		for _, w := range doc.Sites {
			if w.State != "delivered" || w.Digest != digest {
				return fmt.Errorf("%+v", w)
			}
		}
		return nil
	})
}

// treeSays waits until the site reports a state of a site, for a reason that contains all words.
func (s *site) treeSays(at, state string, words ...string) {
	s.t.Helper()
	eventually(s.t, "tree says "+state+" of "+at, func() error {
		tree, err := ask[view.Tree](s, "tree")
		for _, g := range tree.Groups {
			for _, m := range g.Members {
				if m.Site != at {
					continue
				}
				if m.State != state {
					return fmt.Errorf("%+v", m)
				}
				return says(m.Reason+" ("+m.Error+")", words...)
			}
		}
		return errors.Join(err, errors.New("the site is not listed"))
	})
}
