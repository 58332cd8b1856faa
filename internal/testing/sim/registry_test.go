package sim

import (
	"io/fs"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/testing/world"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
)

// siteRegistry is a registry as the model sees it and as faults change it: without a request, and also while it is down.
type siteRegistry interface {
	Client() *registry.Client
	Tag(repo, tag string) string
	Tags() map[string]string
	has(repo, digest string) bool
	// onPut calls f for each PUT, which is then carried out before time passes.
	onPut(f func()) (remove func())

	Stop()
	Start()
	FillDisk() (free func())
	deleteTag(repo, tag string)
	wipe()
	collect()
}

// projects are those to which clients push.
var projects = []string{"app", "prod", "secret"}

func (t *site) addRegistry() {
	if first := t.group.sites[0]; t.group.shared && t != first {
		t.shareRegistry(first)
		return
	}
	host := t.s.world.Host(t.name+"-registry", "registries")
	if t.group.embedded {
		t.registry = &embedded{site: t, clients: host, dir: filepath.Join(t.s.dir, t.name, "registry"),
			seen: map[string]map[string]string{}}
		return
	}
	cfg := harbortest.Config{Knobs: world.Plain, HookURL: t.hookURL()}
	if t.group.harbor {
		cfg.Knobs = harbortest.Knobs{DeleteRight: true, ArtifactRight: true}
	}
	cfg.Knobs.AcceptIncomplete = true // so that only the agent keeps images complete
	t.fake = host.Registry(cfg)
	if t.group.parent == nil {
		for _, project := range projects {
			t.fake.SetProject(project, harbortest.Project{})
		}
	}
	t.fake.OnMove(func(ref, digest string) {
		for _, user := range t.registryUsers() {
			user.checkMove(ref, digest)
		}
	})
	requests := new(pace)
	t.fake.AddFault(harbortest.Fault{Match: func(req *http.Request) bool {
		t.checkPace(requests, req)
		return false
	}})
	t.registry = fake{t.fake}
	t.s.must(os.WriteFile(filepath.Join(t.s.dir, "password"), []byte(t.fake.Password()), 0o600))
}

func (t *site) hookURL() string { return "http://" + t.host.Addr(httpPort) + "/hooks/harbor" }

// shareRegistry lets the site use the registry of another one, with webhooks of its own.
func (t *site) shareRegistry(with *site) {
	t.registry, t.fake = with.registry, with.fake
	hook := harbortest.HookPolicy{
		Enabled: true, EventTypes: []string{"PUSH_ARTIFACT", "DELETE_ARTIFACT"}, Targets: []harbortest.HookTarget{{Address: t.hookURL()}},
	}
	for _, project := range projects {
		t.fake.SetWebhooks(project, append(t.fake.Webhooks(project), hook)...)
	}
}

// registryUsers returns the sites that use the site's registry, including itself.
func (t *site) registryUsers() []*site {
	if t.group.shared && t.registry != nil {
		return withRegistry(t.group.sites)
	}
	return []*site{t}
}

// registryLock is the lock of the faults of the site's registry.
func (t *site) registryLock() string { return t.registryUsers()[0].name + " registry" }

// hasClients reports whether each user of the site's registry has a number of clients. s.mu is held.
func (t *site) hasClients(n int) bool {
	return !slices.ContainsFunc(t.registryUsers(), func(user *site) bool { return user.clients != n })
}

// fake is a Harbor or a plain registry in memory, on a host of its own.
type fake struct{ *world.Registry }

func (r fake) has(repo, digest string) bool { _, ok := r.Content(repo, digest); return ok }
func (r fake) deleteTag(repo, tag string)   { r.SetTag(repo, tag, "") }
func (r fake) wipe()                        { r.refuseIncomplete(); r.Wipe() }
func (r fake) collect()                     { r.refuseIncomplete(); r.CollectGarbage() }

// refuseIncomplete is for a loss that can fall between a blob and its manifest, which only the registry can notice.
func (r fake) refuseIncomplete() { r.Turn(func(k *harbortest.Knobs) { k.AcceptIncomplete = false }) }

func (r fake) onPut(f func()) (remove func()) {
	return r.AddFault(harbortest.Fault{Match: func(req *http.Request) bool {
		if req.Method == http.MethodPut {
			f()
		}
		return false
	}})
}

// embedded is the registry inside an agent. Its files are on a disk of their own, and the model reads them.
type embedded struct {
	site    *site
	clients *world.Host
	dir     string
	stopped atomic.Bool // its disk does not answer
	full    atomic.Bool
	put     atomic.Pointer[func()]
	pace    pace

	mu   sync.Mutex
	seen map[string]map[string]string // the tags of each repository, as checkMove knows them
}

// embeddedGrace is registry.gc.grace.
const embeddedGrace = 20 * time.Second

// wrap lets each request of a process take some time, so that a crash can fall before or after it.
func (r *embedded) wrap(p *process, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		if time.Sleep(hop); p.crashed.Load() || r.stopped.Load() {
			panic(http.ErrAbortHandler)
		}
		r.site.checkPace(&r.pace, req)
		if r.full.Load() && world.NeedsSpace(req) {
			http.Error(w, world.NoSpace, http.StatusInternalServerError)
			return
		}
		if f := r.put.Load(); f != nil && req.Method == http.MethodPut {
			(*f)()
		}
		next.ServeHTTP(w, req)
		repo, _, isManifest := strings.Cut(strings.TrimPrefix(req.URL.Path, "/v2/"), "/manifests/")
		if isManifest && (req.Method == http.MethodPut || req.Method == http.MethodDelete) {
			r.reportMoves(repo)
		}
		time.Sleep(hop)
	})
}

func (r *embedded) reportMoves(repo string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	was, now := r.seen[repo], r.tagsOf(repo)
	all := maps.Clone(now)
	maps.Copy(all, was)
	for _, tag := range slices.Sorted(maps.Keys(all)) {
		if _, fallback := registry.IsFallbackTag(tag); !fallback && now[tag] != was[tag] {
			r.site.checkMove(repo+":"+tag, now[tag])
		}
	}
	r.seen[repo] = now
}

func (r *embedded) path(parts ...string) string {
	return filepath.Join(r.dir, "data/docker/registry/v2", filepath.Join(parts...))
}

func (r *embedded) Tag(repo, tag string) string {
	link, _ := os.ReadFile(r.path("repositories", repo, "_manifests/tags", tag, "current/link"))
	return string(link)
}

func (r *embedded) tagsOf(repo string) map[string]string {
	tags := map[string]string{}
	list, _ := os.ReadDir(r.path("repositories", repo, "_manifests/tags"))
	for _, entry := range list {
		if digest := r.Tag(repo, entry.Name()); digest != "" {
			tags[entry.Name()] = digest
		}
	}
	return tags
}

func (r *embedded) Tags() map[string]string {
	all := map[string]string{}
	repos, _ := fs.Glob(os.DirFS(r.path("repositories")), "*/*")
	for _, repo := range repos {
		for tag, digest := range r.tagsOf(repo) {
			all[repo+":"+tag] = digest
		}
	}
	return all
}

func (r *embedded) has(repo, digest string) bool {
	exists := func(parts ...string) bool { _, err := os.Stat(r.path(parts...)); return err == nil }
	sum := digests.Hex(digest)
	return exists("blobs/sha256", sum[:2], sum, "data") && (exists("repositories", repo, "_layers/sha256", sum, "link") ||
		exists("repositories", repo, "_manifests/revisions/sha256", sum, "link"))
}

func (r *embedded) Client() *registry.Client {
	c, err := registry.New(registry.Config{
		URL: "http://" + r.site.host.Addr(registryPort), Transport: r.clients.Env().Transport(), UserAgent: "docker",
	})
	r.site.s.must(err)
	return c
}

func (r *embedded) onPut(f func()) (remove func()) {
	r.put.Store(&f)
	return func() { r.put.Store(nil) }
}

func (r *embedded) Stop()  { r.stopped.Store(true) }
func (r *embedded) Start() { r.stopped.Store(false) }

func (r *embedded) FillDisk() (free func()) {
	r.full.Store(true)
	return func() { r.full.Store(false) }
}

func (r *embedded) deleteTag(repo, tag string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.site.s.must(os.RemoveAll(r.path("repositories", repo, "_manifests/tags", tag)))
	delete(r.seen[repo], tag)
}

func (r *embedded) wipe() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.site.s.must(os.RemoveAll(r.path()))
	clear(r.seen)
}

// collect runs the registry's own collection. The kernel gives new files the real time, so they get the virtual one
// first, and a later collection can take them. s.mu is held.
func (r *embedded) collect() {
	s, now := r.site.s, time.Now()
	_ = filepath.Walk(r.path(), func(path string, info fs.FileInfo, err error) error {
		if err == nil && info.ModTime().After(now) {
			s.must(os.Chtimes(path, now, now))
		}
		return nil
	})
	if p := r.site.agent; p.alive.Err() == nil && p.supervisor.Agent() != nil {
		took, err := p.supervisor.Agent().Embedded.Collect(p.alive) // it refuses while the agent does not know what to keep
		s.say("%s collects %+v, %v", r.site.name, took, err)
	}
}
