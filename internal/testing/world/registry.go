package world

import (
	"errors"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
)

// Plain makes a Registry an ordinary one without logins, for the registry type oci.
var Plain = harbortest.Knobs{Plain: true, Open: true, Sessions3: true}

// Registry is a registry in memory. The embedded Harbor has its content, its knobs and its faults.
type Registry struct {
	*harbortest.Harbor
	// Addr is IP:PORT, and URL is the same with http://.
	Addr, URL string
	// Host is its machine.
	Host *Host

	files       sync.Map // of damagedFile, by digest
	jobsStopped atomic.Bool

	mu      sync.Mutex
	process *Process
	tags    map[string]string // as last reported to moved
	moved   func(ref, digest string)
}

// Registry starts a registry on a free port. It runs in a process of its own until the test ends. With zero Knobs
// it is a Harbor; see also Plain.
func (h *Host) Registry(cfg harbortest.Config) *Registry {
	h.w.mu.Lock()
	r := &Registry{Host: h, Addr: h.freePort().addr.String()}
	h.w.mu.Unlock()
	r.URL = "http://" + r.Addr
	cfg.HookTransport, cfg.Clock = hookTransport{r}, h
	r.Harbor = harbortest.New(cfg)
	r.Start()
	h.w.t.Cleanup(func() { r.Stop(); r.Close() })
	return r
}

// Start serves again after Stop, or after the host was powered off and on. The content is as it was.
func (r *Registry) Start() {
	p := r.Host.Process()
	l, err := p.Env.Listen("tcp", r.Addr)
	if err != nil {
		r.Host.w.t.Errorf("starting the registry of %s: %v", r.Host.Name, err)
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.process = p
	go func() { _ = http.Serve(l, r) }() // it ends with the process
}

// Stop kills the registry's process.
func (r *Registry) Stop() { r.running().Kill() }

func (r *Registry) running() *Process {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.process
}

// Wipe removes all repositories, as the loss of a disk does.
func (r *Registry) Wipe() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.RemoveRepositories()
	r.tags = nil
}

// SetTag moves a tag without a request, a webhook or a call of OnMove. An empty digest deletes it.
func (r *Registry) SetTag(repo, tag, digest string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.Harbor.SetTag(repo, tag, digest)
	r.tags = r.Tags()
}

// OnMove sets a function that is called for each tag that a request has moved, before the client gets the response.
// The digest of a deleted tag is empty. Calls come one at a time, and must not block.
func (r *Registry) OnMove(f func(ref, digest string)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.moved, r.tags = f, r.Tags()
}

// ServeHTTP implements http.Handler.
func (r *Registry) ServeHTTP(w http.ResponseWriter, req *http.Request) {
	if req.Method == http.MethodPut && !strings.Contains(req.URL.Path, "/blobs/uploads/") || req.Method == http.MethodDelete {
		defer r.reportMoves()
	}
	if !r.serveDamaged(w, req) {
		r.Harbor.ServeHTTP(w, req)
	}
}

func (r *Registry) reportMoves() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.moved == nil {
		return
	}
	now, all := r.Tags(), map[string]string{}
	maps.Copy(all, r.tags)
	maps.Copy(all, now)
	for _, ref := range slices.Sorted(maps.Keys(all)) {
		if now[ref] != r.tags[ref] {
			r.moved(ref, now[ref])
		}
	}
	r.tags = now
}

// Client returns a client on the registry's host that is logged in, such as for registrytest.Push.
func (r *Registry) Client() *registry.Client {
	c, err := registry.New(registry.Config{
		URL: r.URL, Transport: r.Host.Env().Transport(), UserAgent: "docker",
		Username: r.Username(), Password: func() (string, error) { return r.Password(), nil },
	})
	if err != nil {
		panic(err) // the URL is always valid
	}
	return c
}

// hookTransport sends webhooks from the registry's current process.
type hookTransport struct{ r *Registry }

// RoundTrip implements http.RoundTripper.
func (t hookTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	if t.r.jobsStopped.Load() {
		return nil, errors.New("the jobservice is stopped")
	}
	once := t.r.running().Env.Transport()
	once.DisableKeepAlives = true
	return once.RoundTrip(req)
}
