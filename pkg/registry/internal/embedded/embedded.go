// Package embedded runs a distribution registry in this process, and collects its garbage while it serves.
package embedded

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/distribution/distribution/v3/configuration"
	repositorymiddleware "github.com/distribution/distribution/v3/registry/middleware/repository"
	storagemiddleware "github.com/distribution/distribution/v3/registry/storage/driver/middleware"
	"github.com/sirupsen/logrus"

	"github.com/fanout-io/fanout/internal/distribution"
	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/transport/halfopen"
)

const (
	// shutdownTimeout is how long running requests may take to finish when the registry stops.
	shutdownTimeout = 5 * time.Second
	// secretBytes is the length of the registry's secret. Its file contains two hex digits for each byte.
	secretBytes = 32
)

// Config is the configuration of a Registry. EmbeddedConfig in pkg/registry describes the fields.
type Config struct {
	Dir      string
	Listen   string
	Listener net.Listener

	// These fields configure the notifications of pushes and deletions.
	HookURL    string
	Notify     func(ctx context.Context, body []byte) error
	HookSecret string

	// These fields configure the garbage collection.
	Collect, Grace time.Duration
	Keep           func(repo string) (map[string]bool, error)
	Forget         func(repo string, digests ...string) error
	Collected      func(Collection, error)
	KeepPrevious   func() time.Duration

	// These fields control what the registry serves and accepts.
	Private    string
	Group      string
	WhyMissing func(repo, tag string) string
	Missing    registry.Missing
	Admit      func(ctx context.Context, bytes int64, own bool) error
	MoveBlob   func(digest, path string) error
	// LeftOut returns the entries of an index that a repository need not have. It may be nil.
	LeftOut func(index []byte) map[string]bool

	TLS   *tls.Config
	Auth  *Auth
	Pulls func() *Pulls

	Logger *slog.Logger
	Env    *env.Env
}

// Registry is a distribution registry that runs in this process. It adds the referrers API, as a view of
// the fallback tags. Several registries can run in one process, even with the same folder. The registry collects
// its own garbage while it serves requests. It caches nothing about its content, because a collection would
// make such a cache wrong.
//
// The distribution registry logs to the standard logrus logger, which is therefore disabled for the process.
type Registry struct {
	cfg Config
	ln  net.Listener
	log *slog.Logger
	// secret signs the state of an upload, which the distribution registry passes to the client in the
	// upload's URL. The key for tokens is derived from it.
	secret string

	collector *collector
	// gate decides which clients may do what.
	gate *gate
	// inProcess is the listener for clients in this process.
	inProcess *memoryListener
}

// silenceLogrus disables the log of the distribution registry. The level spares it from formatting a line for each request.
var silenceLogrus = sync.OnceFunc(func() {
	logrus.SetOutput(io.Discard)
	logrus.SetLevel(logrus.PanicLevel)
})

// New prepares Dir and binds the address, so that the address is known before Run.
func New(cfg Config) (*Registry, error) {
	silenceLogrus()

	if cfg.Dir == "" {
		return nil, errors.New("embedded registry: no directory")
	}
	if err := os.MkdirAll(filepath.Join(cfg.Dir, "data"), 0o750); err != nil {
		return nil, fmt.Errorf("embedded registry: %w", err)
	}

	secret, err := persistentSecret(filepath.Join(cfg.Dir, "http-secret"))
	if files.IsDiskError(err) {
		// Serve with a secret that is not stored. Uploads and tokens are then valid only until this process ends.
		secret = rand.Text()
	} else if err != nil {
		return nil, fmt.Errorf("embedded registry: %w", err)
	}

	e := &Registry{cfg: cfg, ln: cfg.Listener, log: cfg.Logger, secret: secret}
	if e.log == nil {
		e.log = slog.New(slog.DiscardHandler)
	}

	e.collector = newCollector(cfg)
	if e.gate, err = newGate(e); err != nil {
		return nil, fmt.Errorf("users of the embedded registry: %w", err)
	}
	// A disk error does not prevent the start, because the next collection also restores the files of an
	// interrupted one.
	if err := e.collector.recoverInterrupted(); err != nil && !files.IsDiskError(err) {
		return nil, fmt.Errorf("embedded registry: %w", err)
	}

	if e.ln == nil {
		if e.ln, err = cfg.Env.OrReal().Listen("tcp", cfg.Listen); err != nil {
			return nil, fmt.Errorf("embedded registry: %w", err)
		}
	}
	e.inProcess = newMemoryListener(e.ln.Addr())
	return e, nil
}

// newCollector returns the garbage collector for the storage in cfg.Dir.
func newCollector(cfg Config) *collector {
	u := newUsage(filepath.Join(cfg.Dir, "data", "docker", "registry", "v2"), cfg.Grace)
	u.env = cfg.Env
	if cfg.LeftOut != nil {
		u.leftOut = cfg.LeftOut
	}
	return &collector{
		usage:        u,
		dir:          cfg.Dir,
		grace:        cfg.Grace,
		keep:         cfg.Keep,
		forget:       cfg.Forget,
		keepPrevious: cfg.KeepPrevious,
	}
}

// persistentSecret returns the secret that signs the state of uploads, and creates it if necessary. It is
// stored at path, so that uploads survive a restart.
func persistentSecret(path string) (string, error) {
	content, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		return createSecret(path, false /* replace */)
	}
	if err != nil {
		return "", err
	}

	secret := strings.TrimSpace(string(content))
	if len(secret) != 2*secretBytes { // an earlier write was interrupted
		return createSecret(path, true /* replace */)
	}
	return secret, nil
}

// createSecret stores a new secret at path, and returns it. Another registry with the same folder may create
// the file first. Unless replace is true, that registry's secret then stays, and is returned.
func createSecret(path string, replace bool) (string, error) {
	var b [secretBytes]byte
	if _, err := rand.Read(b[:]); err != nil {
		return "", err
	}
	secret := hex.EncodeToString(b[:])
	temp := path + "." + rand.Text()
	if err := os.WriteFile(temp, []byte(secret+"\n"), 0o600); err != nil {
		return "", err
	}
	defer os.Remove(temp)

	if replace {
		return secret, os.Rename(temp, path)
	}

	// Unlike a rename, a hard link does not replace an existing file.
	err := os.Link(temp, path)
	if err == nil {
		return secret, nil
	}
	if !errors.Is(err, os.ErrExist) { // a file system without hard links
		return secret, os.Rename(temp, path)
	}

	// Something exists at path. Read it, unless it is a broken symbolic link, which would look missing again.
	if _, err := os.Stat(path); err != nil {
		return "", fmt.Errorf("%s is a broken link, so remove it: %w", path, err)
	}
	return persistentSecret(path)
}

// Addr returns the address of the listener.
func (e *Registry) Addr() net.Addr { return e.ln.Addr() }

// URL returns the address at which this machine reaches the registry.
func (e *Registry) URL() string {
	scheme := "http://"
	if e.cfg.TLS != nil {
		scheme = "https://"
	}

	host, port, err := net.SplitHostPort(e.ln.Addr().String())
	if err != nil {
		return scheme + e.ln.Addr().String()
	}
	if ip := net.ParseIP(host); ip != nil && ip.IsUnspecified() {
		host = "127.0.0.1"
	}
	return scheme + net.JoinHostPort(host, port)
}

// IsOpen reports whether the registry is open to plain HTTP requests without a login: it has neither TLS nor an
// Auth.
func (e *Registry) IsOpen() bool { return e.cfg.TLS == nil && e.gate.isOpen }

// Dial returns a connection for a client in this process. The connection carries HTTP without TLS, and its
// requests need no login.
func (e *Registry) Dial(ctx context.Context) (net.Conn, error) { return e.inProcess.dial(ctx) }

// Close closes the listener of a registry that was never run.
func (e *Registry) Close() error { return errors.Join(e.inProcess.Close(), e.ln.Close()) }

// Run serves until ctx ends, and then gives running requests a few seconds to finish. It returns nil if it
// stopped because ctx ended.
func (e *Registry) Run(ctx context.Context) error {
	app, stopApp, err := startDistribution(ctx, e)
	if err != nil {
		e.ln.Close()
		return fmt.Errorf("embedded registry: %w", err)
	}

	hooks := newHookSender(e.cfg, e.log)
	hooksDone := make(chan struct{})
	// The sender outlives ctx, because the requests that finish during the shutdown may still cause notifications.
	hookCtx, stopHooks := context.WithCancel(context.WithoutCancel(ctx))
	go func() {
		defer close(hooksDone)
		hooks.run(hookCtx)
	}()

	server := e.newServer(app, hooks)

	collectCtx, stopCollecting := context.WithCancel(ctx)
	var collecting sync.WaitGroup
	collecting.Go(func() { e.collectForever(collectCtx) })
	collecting.Go(func() { e.expireUploads(collectCtx) })

	serveErr := e.serve(ctx, server)

	stopCollecting()
	collecting.Wait()
	stopHooks()
	<-hooksDone
	return errors.Join(serveErr, stopApp())
}

// newServer returns the HTTP server for app, which is the handler of the distribution registry.
func (e *Registry) newServer(app http.Handler, hooks *hookSender) *http.Server {
	// Wrap the distribution registry from the inside out. A request passes these handlers in the reverse order.
	handler := putOpaquely(app)                               // accepts any artifactType and subject
	handler = keepLongDigest(handler)                         // answers with the SHA-512 digest if the request has used one
	handler = e.mountFromSpool(handler)                       // takes the files of the agent's blobs without a copy
	handler = hooks.watch(handler)                            // sends notifications of changes
	handler = e.handleReferrers(handler)                      // keeps and serves the lists of referrers
	handler = e.collector.renewOnUse(handler)                 // protects the requested content from a collection
	handler = e.heal(handler)                                 // removes damaged files after a server error
	handler = e.answerMisses(handler)                         // serves or explains content that the storage lacks
	handler = e.admit(handler)                                // refuses uploads that do not fit on the disk
	handler = privateRepository(e.cfg.Private).guard(handler) // hides the agent's own content
	handler = makeLocationRelative(handler)                   // makes Location work behind a proxy
	handler = e.serveProbe(handler)                           // serves the test image for "fanoutctl node check"
	handler = e.gate.wrap(handler)                            // checks logins
	if wrap := e.cfg.Env.OrReal().WrapRegistry; wrap != nil {
		handler = wrap(handler)
	}

	server := &http.Server{
		Handler:           handler,
		ConnContext:       markInProcess,
		ReadHeaderTimeout: 30 * time.Second,
		IdleTimeout:       2 * time.Minute,
		ErrorLog:          slog.NewLogLogger(e.log.Handler(), slog.LevelDebug),
	}
	halfopen.CloseUnused(server)
	return server
}

// serve runs server on both listeners, until one of them fails or ctx ends. It returns when both have stopped.
func (e *Registry) serve(ctx context.Context, server *http.Server) error {
	served := make(chan error, 2)
	go func() { served <- server.Serve(e.listener()) }()
	go func() { served <- server.Serve(e.inProcess) }()
	e.log.Info("the embedded registry is serving", "address", e.URL())

	select {
	case err := <-served:
		server.Close()
		<-served // the other listener
		return fmt.Errorf("embedded registry: %w", err)
	case <-ctx.Done():
		shutdownCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), shutdownTimeout)
		if server.Shutdown(shutdownCtx) != nil {
			server.Close()
		}
		cancel()

		// Wait for both listeners.
		<-served
		<-served
		return nil
	}
}

// listener returns the listener for clients outside this process, with TLS if that is configured.
func (e *Registry) listener() net.Listener {
	if e.cfg.TLS == nil {
		return e.ln
	}
	conf := e.cfg.TLS.Clone()
	conf.NextProtos = []string{"http/1.1"} // large bodies gain nothing from HTTP/2
	return tls.NewListener(e.ln, conf)
}

// registerMiddleware registers the middleware of this package with the distribution registry.
var registerMiddleware = sync.OnceFunc(func() {
	// Register fails only if the name is taken.
	_ = storagemiddleware.Register(middlewareName, wrapStorage)
	_ = repositorymiddleware.Register(middlewareName, wrapRepository)
	registerOpaqueTypes()
})

// startDistribution returns the handler of the distribution registry, and a function that stops it.
func startDistribution(ctx context.Context, e *Registry) (app http.Handler, stop func() error, err error) {
	registerMiddleware()
	conf := &configuration.Configuration{
		Storage: configuration.Storage{
			"filesystem": {"rootdirectory": filepath.Join(e.cfg.Dir, "data")},
			"delete":     {"enabled": true},
			"redirect":   {"disable": true},
			// expireUploads replaces the purging of uploads.
			"maintenance": {"uploadpurging": map[any]any{"enabled": false}},
		},
		Middleware: map[string][]configuration.Middleware{
			"storage": {{
				Name: middlewareName,
				Options: configuration.Parameters{
					middlewareName: privateRepository(e.cfg.Private),
					usageOption:    e.collector.usage,
				},
			}},
			"repository": {{Name: middlewareName}},
		},
	}

	conf.HTTP.Secret = e.secret
	conf.HTTP.Addr = e.ln.Addr().String()
	conf.Log.AccessLog.Disabled = true
	conf.Catalog.MaxEntries = 1000
	conf.Tags.MaxTags = 1000
	// Without a rule the registry refuses all layers that name URLs, as in Windows images.
	conf.Validation.Manifests.URLs.Allow = []string{"^https?://"}
	// usage.checkIndex replaces the registry's own check of an index's entries.
	conf.Validation.Manifests.Indexes.Platforms = "none"

	return distribution.Start(context.WithoutCancel(ctx), conf)
}
