package registry

import (
	"context"
	"crypto/tls"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/registry/oci"
	"github.com/fanout-io/fanout/internal/transport/redial"
	"github.com/fanout-io/fanout/pkg/registry/internal/embedded"
)

// EmbeddedConfig of an Embedded registry.
type EmbeddedConfig struct {
	// Dir holds its data.
	Dir string
	// Listen as HOST:PORT; not used when Listener is set.
	Listen string
	// Listener to serve on. Run or Close closes it.
	Listener net.Listener
	// HookURL receives notifications in the format of the distribution registry; empty: none are sent.
	HookURL string
	// Notify, if set, receives the same bodies instead of HookURL. It is called by one goroutine.
	Notify func(ctx context.Context, body []byte) error
	// HookSecret is sent as the header Authorization of notifications.
	HookSecret string
	// Collect is the interval of garbage collections during Run; 0: none. If several registries serve one
	// folder, one of them collects at a time.
	Collect time.Duration
	// Grace is how long unneeded content must be unused before it is removed. All registries that serve one
	// folder must have the same value, an hour or more.
	Grace time.Duration
	// Keep, if set, returns the digests that must stay in a repository in addition to those of its tags. A
	// collection calls it once per repository. If it fails, the collection ends, and is repeated soon.
	Keep func(repo string) (map[string]bool, error)
	// KeepPrevious, if set, returns how long an image stays after a tag has moved away from it. That ends if the
	// tag or the image is deleted. A collection calls it after Keep.
	KeepPrevious func() time.Duration
	// Private, if set, is a repository that only clients of Embedded.Client can see and use. Other clients then
	// also don't see hold tags in the lists of other repositories.
	Private string
	// Group, if set, is the group of the registry's site. The registry then serves that group's probe. That is an
	// empty image, which a node pulls to find out where its pulls go.
	Group string
	// WhyMissing, if set, returns why the registry lacks a tag, in one line, or "". Every client that may pull from
	// the repository gets that text in its error. It must not block.
	WhyMissing func(repo, tag string) string
	// Missing, if set, is asked before WhyMissing, and may serve what the registry lacks. Only the agent can implement it.
	Missing registry.Missing
	// Forget, if set, is called before content of a repository is removed. If it fails, the collection ends.
	Forget func(repo string, digests ...string) error
	// Collected, if set, is called with the result of each collection.
	Collected func(Collection, error)
	// Admit, if set, returns an error if the disk has no space for some more bytes of an upload. The client gets its text
	// with status 507. own is true for clients of Embedded.Client.
	Admit func(ctx context.Context, bytes int64, own bool) error
	// Platforms that an index must have; the zero value: all that it names.
	Platforms PlatformSelector
	// TLS, if set, makes it serve HTTPS.
	TLS *tls.Config
	// Auth decides who may use it; nil: everybody may push, pull and delete.
	Auth *EmbeddedAuth
	// Pulls, if set, returns the current restrictions of pulls, or nil if there are none. It is called before each
	// request, also of Embedded.Client, and must return the same pointer until something changes.
	Pulls func() *EmbeddedPulls
	// Logger; nil: no logs.
	Logger *slog.Logger
	// Env has the network and the time of day; nil: those of the machine.
	Env *env.Env
}

// EmbeddedAuth decides who may use an Embedded registry. Clients of Embedded.Client need no login.
type EmbeddedAuth = registry.EmbeddedAuth

// EmbeddedPulls restricts who may pull from an Embedded registry, and has accounts that may only pull.
type EmbeddedPulls = registry.EmbeddedPulls

// Embedded is a distribution registry in this process. It has no referrers API, so the fallback tag is used.
// Several can run in one process, even with the same folder. It removes its own garbage while requests
// continue.
//
// The distribution registry logs to the standard logrus logger, which is therefore disabled for the process.
type Embedded struct {
	server *embedded.Registry
	env    *env.Env
}

// Collection is the result of one garbage collection.
type Collection = registry.Collection

// NewEmbedded prepares Dir and binds the address, so that the address is known before Run.
func NewEmbedded(cfg EmbeddedConfig) (*Embedded, error) {
	if cfg.Dir == "" {
		return nil, fmt.Errorf("embedded registry: no directory: %w", ErrInvalid)
	}
	inner := embedded.Config{
		Dir:          cfg.Dir,
		Listen:       cfg.Listen,
		Listener:     cfg.Listener,
		Group:        cfg.Group,
		HookURL:      cfg.HookURL,
		Notify:       cfg.Notify,
		HookSecret:   cfg.HookSecret,
		Collect:      cfg.Collect,
		Grace:        cfg.Grace,
		Keep:         cfg.Keep,
		Forget:       cfg.Forget,
		KeepPrevious: cfg.KeepPrevious,
		Private:      cfg.Private,
		WhyMissing:   cfg.WhyMissing,
		Admit:        cfg.Admit,
		Missing:      cfg.Missing,
		TLS:          cfg.TLS,
		Logger:       cfg.Logger,
		Env:          cfg.Env.OrReal(),
		LeftOut:      func(index []byte) map[string]bool { return registry.LeftOut(cfg.Platforms, index) },
	}
	if cfg.Auth != nil {
		inner.Auth = (*embedded.Auth)(cfg.Auth)
	}
	if cfg.Pulls != nil {
		inner.Pulls = func() *embedded.Pulls { return (*embedded.Pulls)(cfg.Pulls()) }
	}
	if cfg.Collected != nil {
		inner.Collected = func(c embedded.Collection, err error) { cfg.Collected(Collection(c), err) }
	}
	r, err := embedded.New(inner)
	if err != nil {
		return nil, err
	}
	return &Embedded{r, inner.Env}, nil
}

// Addr returns the address of the listener.
func (e *Embedded) Addr() net.Addr { return e.server.Addr() }

// URL returns the address at which this machine reaches the registry, as http(s)://HOST:PORT.
func (e *Embedded) URL() string { return e.server.URL() }

// Client returns a client in this process, which may do everything without a login. It ignores the URL and the
// Env of cfg, and the Transport too unless the registry is open to everybody. A client that uses its own
// Transport does not see holds.
func (e *Embedded) Client(cfg Config) (*Client, error) {
	cfg.URL = e.URL()
	cfg.Env = e.env
	if e.server.Open() && cfg.Transport != nil {
		return New(cfg)
	}
	_, addr, _ := strings.Cut(cfg.URL, "://")
	cfg.URL = "http://" + addr // in memory there is no TLS
	cfg.Transport = redial.New(nil, nil, registry.ForBlobs, func(t *http.Transport) {
		t.Proxy = nil
		t.DialContext = func(ctx context.Context, _, _ string) (net.Conn, error) { return e.server.Dial(ctx) }
	})
	return New(cfg)
}

// Close closes the listener of a registry that was never run.
func (e *Embedded) Close() error { return e.server.Close() }

// Run serves until ctx ends, and then lets running requests finish for a few seconds. It returns nil if ctx
// ended it.
func (e *Embedded) Run(ctx context.Context) error { return e.server.Run(ctx) }

// Collect removes what nothing needs and what was not used for the grace period. Requests may continue, but a
// push is refused and must be repeated if its content was uploaded longer ago than that and not requested
// since. Anything unreadable is reported as an error, and only stops the collection of its repository.
func (e *Embedded) Collect(ctx context.Context) (Collection, error) {
	c, err := e.server.Collect(ctx)
	return Collection(c), err
}

// ReclaimOptions describes a collection for a disk that is short of space.
type ReclaimOptions = registry.ReclaimOptions

// Reclaim removes the uploads that nobody continues, and collects garbage now, unless EmbeddedConfig.Collect is 0. It spares
// the unfinished pushes of other clients than those of Embedded.Client.
func (e *Embedded) Reclaim(ctx context.Context, opts ReclaimOptions) error {
	return e.server.Reclaim(ctx, embedded.ReclaimOptions(opts))
}

// Reclaimable says how many bytes Reclaim could free.
type Reclaimable = registry.Reclaimable

// Reclaimable measures what could be removed, and removes nothing. expendable selects the tags that the caller is willing
// to delete.
func (e *Embedded) Reclaimable(ctx context.Context, opts ReclaimOptions, expendable func(repo, tag string) bool) (Reclaimable, error) {
	r, err := e.server.Reclaimable(ctx, embedded.ReclaimOptions(opts), expendable)
	return Reclaimable(r), err
}

// DropDamaged removes the content of a digest, blob or manifest, from the registry's storage if its bytes
// don't match the digest. From then on the registry reports it as missing in all repositories, and accepts it
// again. It returns false if there is no such content, or if it is intact. The file is read completely; the
// registry may serve meanwhile.
func (e *Embedded) DropDamaged(ctx context.Context, digest string) (bool, error) {
	if !oci.KnownDigest(digest) {
		return false, fmt.Errorf("%q is not a digest by SHA-256 or SHA-512: %w", digest, ErrInvalid)
	}
	return e.server.DropDamaged(ctx, digest)
}
