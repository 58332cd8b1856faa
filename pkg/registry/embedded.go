package registry

import (
	"context"
	"crypto/tls"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/registry/oci"
	"github.com/fanout-io/fanout/internal/transport/redial"
	"github.com/fanout-io/fanout/pkg/registry/internal/embedded"
)

// EmbeddedConfig is the configuration of an Embedded registry.
type EmbeddedConfig struct {
	// Dir is the directory in which the registry stores its data.
	Dir string
	// Listen is the address to serve on, as HOST:PORT. It is ignored if Listener is set.
	Listen string
	// Listener, if set, is the listener to serve on. Run or Close closes it.
	Listener net.Listener

	// HookURL, if set, receives notifications of pushes and deletions, in the format of the distribution
	// registry.
	HookURL string
	// Notify, if set, receives the bodies of the notifications instead of HookURL. It is called by one
	// goroutine.
	Notify func(ctx context.Context, body []byte) error
	// HookSecret is sent in the Authorization header of notifications.
	HookSecret string

	// Collect is the interval between garbage collections during Run. If it is 0, Run collects no garbage. If
	// several registries serve one folder, only one of them collects at a time.
	Collect time.Duration
	// Grace is how long unneeded content must be unused before it is removed. All registries that serve one
	// folder must have the same value, an hour or more.
	Grace time.Duration
	// Keep, if set, returns the digests that must stay in a repository in addition to those that its tags
	// need. A collection calls it once per repository. If it fails, the collection ends, and is repeated soon.
	Keep func(repo string) (map[string]bool, error)
	// KeepPrevious, if set, returns how long an image is kept after a tag has moved away from it. This
	// protection ends if the tag or the image is deleted. A collection calls KeepPrevious after Keep.
	KeepPrevious func() time.Duration

	// Private, if set, is a repository that only clients from Embedded.Client can see and use. Hold tags (see
	// [IsHoldTag]) are then also hidden from other clients, in the tag lists of all repositories.
	Private string
	// Group, if set, is the group of the registry's site. The registry then serves that group's probe, an
	// empty image that a node pulls to find out where its pulls go.
	Group string
	// WhyMissing, if set, returns one line that explains why the registry lacks a tag, or "" if it has no
	// explanation. Every client that may pull from the repository gets that text in its error. WhyMissing must
	// not block.
	WhyMissing func(repo, tag string) string

	// Missing, if set, provides content that a client pulls and the registry lacks. It is asked before
	// WhyMissing. Its type is internal, so only the agent can implement it.
	Missing registry.Missing
	// Forget, if set, is called before a collection removes content from a repository, so that the caller can
	// drop these digests from its caches. If it fails, the collection ends.
	Forget func(repo string, digests ...string) error

	// Collected, if set, is called with the result of each collection.
	Collected func(Collection, error)

	// Admit, if set, returns an error if the disk has no space for the given number of further bytes of an
	// upload. The client gets the text of the error with status 507. own is true for clients from
	// Embedded.Client.
	Admit func(ctx context.Context, bytes int64, own bool) error
	// MoveBlob, if set, renames a file that has the content of a SHA-256 digest to path. The file must be verified and
	// synced, since the registry does neither. It is called for the agent's own deliveries. If it fails, the agent
	// uploads the blob.
	MoveBlob func(digest, path string) error
	// Platforms selects the entries of an index that the repository must have before it accepts the index. The
	// zero value requires all entries.
	Platforms PlatformSelector

	// TLS, if set, makes the registry serve HTTPS.
	TLS *tls.Config
	// Auth defines who may use the registry. If it is nil, everybody may push, pull and delete.
	Auth *EmbeddedAuth
	// Pulls, if set, returns the current restrictions of pulls, or nil if there are none. It is called before
	// each request, including the requests of Embedded.Client. It must return the same pointer until something
	// changes.
	Pulls func() *EmbeddedPulls

	// Logger receives the registry's logs. If it is nil, nothing is logged.
	Logger *slog.Logger
	// Env provides the network and the time of day. If it is nil, the registry uses the machine's own.
	Env *env.Env
}

// EmbeddedAuth defines who may use an Embedded registry. Clients from Embedded.Client need no login.
type EmbeddedAuth = registry.EmbeddedAuth

// EmbeddedPulls restricts who may pull from an Embedded registry, and defines accounts that may only pull.
type EmbeddedPulls = registry.EmbeddedPulls

// Embedded is a distribution registry that runs in this process. It has the referrers API, and lists the same
// referrers under the fallback tag (see [FallbackTag]). Clients from Embedded.Client use only that tag. Several
// registries can run in one process, even with the same folder. The registry collects its own garbage while it
// serves requests.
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

	inner := cfg.serverConfig()
	server, err := embedded.New(inner)
	if err != nil {
		return nil, err
	}
	return &Embedded{server: server, env: inner.Env}, nil
}

// serverConfig converts cfg to the types of the internal package that implements the registry.
func (cfg EmbeddedConfig) serverConfig() embedded.Config {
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
		MoveBlob:     cfg.MoveBlob,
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
	return inner
}

// Addr returns the address of the listener.
func (e *Embedded) Addr() net.Addr { return e.server.Addr() }

// URL returns the address at which this machine reaches the registry, as http(s)://HOST:PORT.
func (e *Embedded) URL() string { return e.server.URL() }

// Client returns a client that connects within this process, and may do everything without a login. It ignores
// cfg.URL and cfg.Env.
//
// There is one exception. If cfg.Transport is set, and the registry has neither TLS nor an Auth, the client
// connects through that Transport. It then counts as a client from outside, and does not see hold tags.
func (e *Embedded) Client(cfg Config) (*Client, error) {
	cfg.Env = e.env
	hasNoTLSOrAuth := e.server.IsOpen()
	if hasNoTLSOrAuth && cfg.Transport != nil {
		cfg.URL = e.URL()
		return New(cfg)
	}

	// Connect through a pipe in memory. It has no TLS, even if the registry serves HTTPS.
	_, addr, _ := strings.Cut(e.URL(), "://")
	cfg.URL = "http://" + addr
	cfg.Transport = redial.New(nil, nil, registry.ForBlobs, e.dialInProcess)
	return New(cfg)
}

// dialInProcess makes t connect to the registry through a pipe in memory, whatever the address is.
func (e *Embedded) dialInProcess(t *http.Transport) {
	t.Proxy = nil
	t.DialContext = func(ctx context.Context, _, _ string) (net.Conn, error) { return e.server.Dial(ctx) }
}

// Close closes the listener of a registry that was never run.
func (e *Embedded) Close() error { return e.server.Close() }

// Run serves until ctx ends, and then gives running requests a few seconds to finish. It returns nil if it
// stopped because ctx ended.
func (e *Embedded) Run(ctx context.Context) error { return e.server.Run(ctx) }

// Collect removes the content that nothing needs and that was not used during the grace period. The registry
// may serve requests meanwhile. But a very slow push can lose a blob that it has not used for the whole grace
// period. The registry then refuses that push, and the client must repeat it.
//
// If a file is unreadable, Collect returns an error, but skips only the repository of that file.
func (e *Embedded) Collect(ctx context.Context) (Collection, error) {
	c, err := e.server.Collect(ctx)
	return Collection(c), err
}

// ReclaimOptions configures Reclaim, which is a garbage collection for a disk that is short of space.
type ReclaimOptions = registry.ReclaimOptions

// Reclaim frees disk space now. It removes the uploads that nobody continues, and then collects garbage,
// unless EmbeddedConfig.Collect is 0. It spares the unfinished pushes of clients from outside. The pushes of
// Embedded.Client do not have that protection.
func (e *Embedded) Reclaim(ctx context.Context, opts ReclaimOptions) error {
	return e.server.Reclaim(ctx, embedded.ReclaimOptions(opts))
}

// Reclaimable contains the numbers of bytes that Reclaim could free.
type Reclaimable = registry.Reclaimable

// Reclaimable measures how much space Reclaim could free, and removes nothing. expendable selects the tags
// that the caller is willing to delete.
func (e *Embedded) Reclaimable(ctx context.Context, opts ReclaimOptions,
	expendable func(repo, tag string) bool) (Reclaimable, error) {
	r, err := e.server.Reclaimable(ctx, embedded.ReclaimOptions(opts), expendable)
	return Reclaimable(r), err
}

// DropDamaged removes a blob or a manifest from the registry's storage if its bytes don't match its digest.
// From then on the registry reports it as missing in all repositories, and accepts it again. DropDamaged
// returns false if there is no such content, or if it is intact. It reads the whole file, and the registry may
// serve requests meanwhile.
func (e *Embedded) DropDamaged(ctx context.Context, digest string) (bool, error) {
	if !oci.IsSupportedDigest(digest) {
		return false, fmt.Errorf("%q is not a digest by SHA-256 or SHA-512: %w", digest, ErrInvalid)
	}
	return e.server.DropDamaged(ctx, digest)
}

// OpenBlob opens the file of a blob that a repository has, so that this process can read it without a request. The
// caller closes the file.
func (e *Embedded) OpenBlob(repo, digest string) (*os.File, error) {
	if !oci.ValidRepository(repo) || !oci.IsSupportedDigest(digest) {
		return nil, fmt.Errorf("%q and %q are not a repository and a digest: %w", repo, digest, ErrInvalid)
	}
	return e.server.OpenBlob(repo, digest)
}
